//! Output of `limits` and `switch`.

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::switch::Feature;
use holdfast_client::proto::v1::{LimitStatus, Switch, Tenant, tenant};

use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson, go, lines};

pub(super) struct Limits(pub(super) Vec<LimitStatus>);

/// Every feature, and the tenants that are off.
pub(super) struct Switches {
    off: Vec<Switch>,
    on: Vec<Feature>,
}

impl Switches {
    pub(super) fn new(off: Vec<Switch>) -> Self {
        let mut on =
            vec![Feature::LargeRanges, Feature::WatchHistory, Feature::AutoCompaction, Feature::ArchiveUploads];
        on.retain(|&feature| off.iter().all(|switch| switch.feature() != feature));
        Self { off, on }
    }
}

fn tenant_text(tenant: Option<&Tenant>, bytes: ByteStyle) -> String {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(tenant::Tenant::User(user)) => format!("user {user}"),
        Some(tenant::Tenant::Prefix(prefix)) if prefix.is_empty() => "all keys".to_owned(),
        Some(tenant::Tenant::Prefix(prefix)) => format!("prefix {}", bytes.escaped(prefix)),
        None => String::new(),
    }
}

fn with_tenant(object: Object, tenant: Option<&Tenant>) -> Object {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(tenant::Tenant::User(user)) => object.always("user", user),
        Some(tenant::Tenant::Prefix(prefix)) => object.bytes("prefix", prefix),
        None => object,
    }
}

/// The tenant, and a text for each of its four limits that is set.
fn limit_cells(status: &LimitStatus, bytes: ByteStyle) -> (String, [Option<String>; 4]) {
    let limit = status.limit.clone().unwrap_or_default();
    let cells = [
        (limit.requests_per_s, limit.requests_per_s.to_string()),
        (limit.bytes_per_s, go::size(limit.bytes_per_s)),
        (limit.keys, format!("{} of {}", status.used_keys, limit.keys)),
        (limit.stored_bytes, format!("{} of {}", go::size(status.used_bytes), go::size(limit.stored_bytes))),
    ];
    (tenant_text(limit.tenant.as_ref(), bytes), cells.map(|(limit, text)| (limit != 0).then_some(text)))
}

impl Simple for Limits {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        lines(self.0.iter().map(|status| {
            let (tenant, cells) = limit_cells(status, bytes);
            let with_units = cells.into_iter().zip([" requests/s", "/s", " keys", " stored"]);
            let set: Vec<String> = with_units.filter_map(|(cell, unit)| Some(cell? + unit)).collect();
            format!("{tenant}: {}", if set.is_empty() { "no limits".to_owned() } else { set.join(", ") })
        }))
    }
}

impl Tabular for Limits {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.0.iter().map(|status| {
            let (tenant, cells) = limit_cells(status, bytes);
            std::iter::once(tenant).chain(cells.map(Option::unwrap_or_default)).collect()
        });
        Some(vec![Table::new(&["TENANT", "REQUESTS/S", "BYTES/S", "KEYS", "STORED"], rows)])
    }
}

impl ToJson for Limits {
    fn json(&self) -> Json {
        let limits = self.0.iter().map(|status| {
            let limit = status.limit.clone().unwrap_or_default();
            with_tenant(Object::default(), limit.tenant.as_ref())
                .always("requests_per_s", limit.requests_per_s)
                .always("bytes_per_s", limit.bytes_per_s)
                .always("keys", limit.keys)
                .always("stored_bytes", limit.stored_bytes)
                .always("used_keys", status.used_keys)
                .always("used_bytes", status.used_bytes)
                .into()
        });
        Object::default().always("limits", limits.collect::<Vec<Json>>()).into()
    }
}

/// The name on the command line.
fn feature_name(feature: Feature) -> String {
    feature.as_str_name().to_lowercase().replace('_', "-")
}

fn switch_name(switch: &Switch, bytes: ByteStyle) -> String {
    let name = format!("{} {}", feature_name(switch.feature()), tenant_text(switch.tenant.as_ref(), bytes));
    if switch.id == 0 { name.trim_end().to_owned() } else { format!("{name} (id {:x})", switch.id) }
}

fn since(switch: &Switch) -> String {
    utc_text(u64::try_from(switch.since_unix_s).unwrap_or(0).saturating_mul(1000))
}

impl Simple for Switches {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let off = self.off.iter().map(|switch| {
            format!(
                "{}: OFF since {} by {}: {}",
                switch_name(switch, bytes),
                since(switch),
                switch.author,
                switch.reason
            )
        });
        lines(off.chain(self.on.iter().map(|&feature| format!("{}: on", feature_name(feature)))))
    }
}

impl Tabular for Switches {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let off = self.off.iter().map(|switch| {
            vec![switch_name(switch, bytes), "OFF".into(), since(switch), switch.author.clone(), switch.reason.clone()]
        });
        let on = self.on.iter().map(|&feature| [&feature_name(feature), "on", "", "", ""].map(String::from).to_vec());
        Some(vec![Table::new(&["SWITCH", "STATE", "SINCE", "BY", "REASON"], off.chain(on))])
    }
}

impl ToJson for Switches {
    fn json(&self) -> Json {
        let named = |feature| Object::default().always("name", feature_name(feature));
        let off = self.off.iter().map(|switch| {
            with_tenant(named(switch.feature()), switch.tenant.as_ref())
                .unless_zero("id", switch.id)
                .always("is_on", false)
                .always("author", &switch.author)
                .always("reason", &switch.reason)
                .always("since_unix_s", switch.since_unix_s)
        });
        let on = self.on.iter().map(|&feature| named(feature).always("is_on", true));
        Object::default().always("switches", off.chain(on).map(Json::from).collect::<Vec<_>>()).into()
    }
}
