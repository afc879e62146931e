//! `config certificates`: for each port, the CAs, and each member's certificate.

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::settings_response::Port;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::Answers;
use super::rotation::{Standing, Step, next_step};
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, lines, to_json};

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn expiry(certificate: &X509Certificate<'_>) -> String {
    utc_text(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0) * 1000)
}

/// By name, and by the identifier of the key if both have one: a new CA often has the name of the old one.
fn is_issued_by(certificate: &X509Certificate<'_>, ca: &X509Certificate<'_>) -> bool {
    let wanted = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
        _ => None,
    });
    let offered = ca.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key),
        _ => None,
    });
    let is_same_key = wanted.zip(offered).is_none_or(|(wanted, offered)| wanted.0 == offered.0);
    certificate.as_raw() == ca.as_raw() || (certificate.issuer() == ca.subject() && is_same_key)
}

fn label(ca: usize) -> String {
    format!("CA{}", ca + 1)
}

struct Authority {
    label: String,
    subject: String,
    expires: String,
}

struct MemberCertificate {
    member: String,
    issuer: String,
    expires: String,
    trusted: Vec<String>,
}

struct PortReport {
    name: &'static str,
    authorities: Vec<Authority>,
    members: Vec<MemberCertificate>,
    next_step: String,
    is_broken: bool,
}

pub(super) struct Report(Vec<PortReport>);

impl Report {
    pub(super) fn new(answers: &Answers) -> Self {
        Self(["peer", "client"].into_iter().filter_map(|name| PortReport::new(name, answers)).collect())
    }

    pub(super) fn is_broken(&self) -> bool {
        self.0.iter().any(|port| port.is_broken)
    }
}

impl PortReport {
    fn new(name: &'static str, answers: &Answers) -> Option<Self> {
        let members = answers.members.iter();
        let ports = members.filter_map(|(member, it)| Some((member, it.ports.iter().find(|port| port.name == name)?)));
        let ports: Vec<(&String, &Port)> = ports.collect();
        let mut cas: Vec<X509Certificate<'_>> = Vec::new();
        for ca in ports.iter().flat_map(|(_, port)| &port.trusted_cas).filter_map(|der| parse(der)) {
            if cas.iter().all(|known| known.as_raw() != ca.as_raw()) {
                cas.push(ca);
            }
        }
        cas.sort_by_key(|ca| ca.validity().not_before);
        let (mut standings, mut members) = (Vec::new(), Vec::new());
        for (member, port) in &ports {
            let chain: Vec<_> = port.chain.iter().filter_map(|der| parse(der)).collect();
            let those = |is: &dyn Fn(&X509Certificate<'_>) -> bool| (0..cas.len()).filter(|at| is(&cas[*at])).collect();
            let trusted: Vec<usize> = those(&|ca| port.trusted_cas.iter().any(|der| **der == *ca.as_raw()));
            let issuers: Vec<usize> = those(&|ca| chain.iter().any(|certificate| is_issued_by(certificate, ca)));
            let named = || chain.first().map(|own| own.issuer().to_string()).unwrap_or_default();
            members.push(MemberCertificate {
                member: (*member).clone(),
                issuer: issuers.last().map_or_else(named, |ca| label(*ca)),
                expires: chain.first().map(expiry).unwrap_or_default(),
                trusted: trusted.iter().copied().map(label).collect(),
            });
            standings.push(Standing { member, trusted, issuers });
        }
        let step = next_step(&standings, name == "peer");
        let is_broken = matches!(step, Step::Broken(..));
        let next_step = match answers.silent.is_empty() || is_broken {
            true => describe(&step, name == "peer"),
            false => format!("none until these answer: {}", answers.silent.join(", ")),
        };
        let authority = |(at, ca): (usize, &X509Certificate<'_>)| Authority {
            label: label(at),
            subject: ca.subject().to_string(),
            expires: expiry(ca),
        };
        let authorities = cas.iter().enumerate().map(authority).collect();
        (!ports.is_empty()).then_some(Self { name, authorities, members, next_step, is_broken })
    }
}

/// Members cannot see what clients trust or use.
fn describe(step: &Step<'_>, is_peer_port: bool) -> String {
    let of_clients = |condition: String| if is_peer_port { String::new() } else { format!("once {condition}, ") };
    match step {
        Step::Unknown => "to change the CA, first let all who connect trust the new one".to_owned(),
        Step::Broken(verifier, other) => {
            format!("NEW CONNECTIONS FAIL: {verifier} does not trust the issuer of {other}; add that CA to its file")
        }
        Step::Finished => "none; to change the CA, first append the new one to each file of trusted CAs".to_owned(),
        Step::Trust(ca, due) => format!("append {} to the trusted CAs of {}", label(*ca), due.join(", ")),
        Step::Issue(ca, due) => {
            let (ca, due) = (label(*ca), due.join(", "));
            format!(
                "{}replace the certificates of {due} by ones from {ca}",
                of_clients(format!("all clients trust {ca}"))
            )
        }
        Step::Distrust(ca, due) => {
            let (ca, due) = (label(*ca), due.join(", "));
            let condition = of_clients(format!("no client has a certificate from {ca}"));
            format!("{condition}remove {ca} from the trusted CAs of {due}")
        }
    }
}

impl Simple for Report {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let mut all = Vec::from_iter(self.0.is_empty().then(|| "No member uses TLS".to_owned()));
        for port in &self.0 {
            all.push(format!("The {} port", port.name));
            all.extend(
                port.authorities.iter().map(|it| format!("  {}: {}, expires {}", it.label, it.subject, it.expires)),
            );
            let cells = |it: &MemberCertificate| {
                vec![it.member.clone(), it.issuer.clone(), it.expires.clone(), it.trusted.join(", ")]
            };
            let table = Table::new(&["MEMBER", "ISSUER", "EXPIRES", "TRUSTS"], port.members.iter().map(cells));
            all.extend(table.plain_lines(0).iter().map(|line| format!("  {line}")));
            all.push(format!("  Next step: {}", port.next_step));
        }
        lines(all.into_iter())
    }
}

impl Tabular for Report {}

to_json!(
    Report: report => Object::default().messages("ports", &report.0),
    PortReport: port => Object::default()
        .always("name", port.name)
        .messages("cas", &port.authorities)
        .messages("members", &port.members)
        .always("next_step", &port.next_step),
    Authority: ca => Object::default()
        .always("label", &ca.label)
        .always("subject", &ca.subject)
        .always("expires", &ca.expires),
    MemberCertificate: it => Object::default()
        .always("name", &it.member)
        .always("issuer", &it.issuer)
        .always("expires", &it.expires)
        .always("trusts", it.trusted.iter().map(Json::from).collect::<Vec<_>>()),
);
