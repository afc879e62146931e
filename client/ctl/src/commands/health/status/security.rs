//! `status --security`: the checklist of SECURITY.md, on each member.

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::SecurityResponse;

use crate::failure::Failure;
use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, lines, name_or_id};
use crate::session::Session;

/// Of one check, on the members with the same result.
struct Outcome {
    name: String,
    /// Empty if it has passed.
    finding: String,
    members: Vec<String>,
}

struct Report(Vec<Outcome>);

impl Report {
    fn add(&mut self, name: &str, finding: &str, member: &str) {
        match self.0.iter_mut().find(|it| it.name == name && it.finding == finding) {
            Some(same) => same.members.push(member.to_owned()),
            None => {
                let after = self.0.iter().rposition(|it| it.name == name).map_or(self.0.len(), |last| last + 1);
                let (name, finding, members) = (name.to_owned(), finding.to_owned(), vec![member.to_owned()]);
                self.0.insert(after, Outcome { name, finding, members });
            }
        }
    }
}

pub(super) async fn security(session: &Session) -> Result<(), Failure> {
    let topology = session.client.topology().await?;
    let client = session.add_members(session.client.clone(), &topology).await?;
    let endpoints = client.endpoints();
    let answers = join_all(endpoints.iter().map(|endpoint| client.security_checks(endpoint))).await;
    let (answers, errors): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    if answers.is_empty() {
        return Err(errors.into_iter().find_map(Result::err).map_or_else(Failure::no_answer, Failure::from));
    }
    let (answers, mut report) = (answers.into_iter().flatten().collect::<Vec<SecurityResponse>>(), Report(Vec::new()));
    for member in &topology.members {
        let name = name_or_id(&member.name, member.id);
        match answers.iter().find(|answer| answer.header.is_some_and(|header| header.member_id == member.id)) {
            Some(answer) => answer.checks.iter().for_each(|check| report.add(&check.name, &check.finding, &name)),
            None => report.add("answer", "not checked: it gives no answer at its client URL", &name),
        }
    }
    session.printer.show(&report)?;
    if report.0.iter().all(|outcome| outcome.finding.is_empty()) { Ok(()) } else { Err(Failure::at_risk()) }
}

impl Simple for Report {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.0.iter().map(|Outcome { name, finding, members }| match finding.is_empty() {
            true => format!("ok      {name:<15} {}", members.join(", ")),
            false => format!("FAILED  {name:<15} {}: {finding}", members.join(", ")),
        }))
    }
}

impl Tabular for Report {}

impl ToJson for Report {
    fn json(&self) -> Json {
        let describe = |Outcome { name, finding, members }: &Outcome| -> Json {
            let object = Object::default().always("name", name).always("passed", finding.is_empty());
            let members: Vec<Json> = members.iter().map(Json::from).collect();
            object.unless_zero("finding", finding).always("members", members).into()
        };
        Object::default().always("checks", self.0.iter().map(describe).collect::<Vec<_>>()).into()
    }
}
