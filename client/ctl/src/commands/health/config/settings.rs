//! `config show`: one line for each value of a setting, with the members that have it.

use holdfast_client::proto::v1::SettingsResponse;

use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, lines, to_json};

/// Each member has its own, so a difference is not marked.
const OWN_SETTINGS: [&str; 6] = ["name", "zone", "role", "data-dir", "wal-dir", "initial-cluster-state"];

struct Row {
    name: String,
    value: String,
    origin: String,
    members: Vec<String>,
    differs: bool,
}

pub(super) struct Report {
    rows: Vec<Row>,
    members: usize,
}

impl Report {
    pub(super) fn new(members: &[(String, SettingsResponse)], has_defaults: bool) -> Self {
        let all = || members.iter().flat_map(|(member, answer)| answer.settings.iter().map(move |it| (member, it)));
        let mut rows: Vec<Row> = Vec::new();
        for (member, setting) in all() {
            let (name, value) = (&setting.name, &setting.value);
            let mut others = all().map(|(_, other)| other).filter(|other| other.name == *name);
            let differs = others.clone().any(|other| other.value != *value);
            if !has_defaults && !differs && others.all(|other| other.origin.is_empty()) {
                continue;
            }
            let origin = if setting.origin.is_empty() { "default" } else { &setting.origin }.to_owned();
            match rows.iter_mut().find(|row| (&row.name, &row.value, &row.origin) == (name, value, &origin)) {
                Some(row) => row.members.push(member.clone()),
                None => {
                    let after = rows.iter().rposition(|row| row.name == *name).map_or(rows.len(), |last| last + 1);
                    let is_own = OWN_SETTINGS.contains(&name.as_str()) || name.ends_with("-urls");
                    let (name, value, members) = (name.clone(), value.clone(), vec![member.clone()]);
                    rows.insert(after, Row { name, value, origin, members, differs: differs && !is_own });
                }
            }
        }
        Self { rows, members: members.len() }
    }
}

impl Simple for Report {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let cells = |row: &Row| {
            let members = if row.members.len() == self.members { "all".to_owned() } else { row.members.join(", ") };
            let mark = if row.differs { " (DIFFERS)" } else { "" };
            vec![format!("{}{mark}", row.name), members, row.origin.clone(), row.value.clone()]
        };
        let table = Table::new(&["SETTING", "MEMBERS", "ORIGIN", "VALUE"], self.rows.iter().map(cells));
        lines(table.plain_lines(0).into_iter())
    }
}

impl Tabular for Report {}

to_json!(
    Report: report => Object::default().messages("settings", &report.rows),
    Row: row => Object::default()
        .always("name", &row.name)
        .always("value", &row.value)
        .always("origin", &row.origin)
        .always("members", row.members.iter().map(Json::from).collect::<Vec<_>>())
        .always("differs", row.differs),
);
