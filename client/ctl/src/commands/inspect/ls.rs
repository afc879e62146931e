//! `ls`: the keys and prefixes of one level.

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::{ListEntry, ListRequest};

use super::level::{LevelArgs, warn_if_partial};
use super::version;
use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::output::{self, ByteStyle, Format, Object, Table, author, counted, go, to_json};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    pub(crate) level: LevelArgs,
    /// The state at a revision, a time (14:31, 2025-06-30T14:31:05Z) or a time ago (5m)
    #[arg(long, value_name = "WHEN")]
    at: Option<RevisionOrTime>,
}

pub(crate) async fn ls(session: &Session, LsArgs { level, at }: LsArgs) -> Result<(), Failure> {
    let client = &session.client;
    let mut request = ListRequest {
        prefix: level.prefix().into(),
        delimiter: vec![level.delimiter].into(),
        revision: at.unwrap_or_default().revision(client).await?,
        serializable: level.consistency.is_serializable(),
        ..ListRequest::default()
    };
    let mut page = client.list_level(request.clone()).await?;
    request.revision = page.revision;
    if let [only] = &page.entries[..]
        && page.next_key.is_empty()
        && level.is_completed_by(&only.name)
    {
        request.prefix = only.name.clone();
        page = client.list_level(request.clone()).await?;
    }
    warn_if_partial(page.is_partial);
    let mut is_first = true;
    loop {
        if !page.entries.is_empty() {
            show(session, &page.entries, std::mem::take(&mut is_first))?;
        }
        if page.next_key.is_empty() {
            break;
        }
        page = client.list_level(ListRequest { start_key: page.next_key, ..request.clone() }).await?;
    }
    if is_first {
        warn("Note: no key has this prefix");
    }
    Ok(())
}

fn show(session: &Session, entries: &[ListEntry], has_head: bool) -> Result<(), Failure> {
    let table = || table(entries, session.globals.byte_style());
    match session.globals.write_out {
        Format::Json => entries.iter().try_for_each(|entry| session.printer.show_if_json(entry)),
        Format::Simple => {
            output::write(&output::lines(table().plain_lines(2).into_iter().skip(usize::from(!has_head))))
        }
        Format::Table => output::write(table().text().as_bytes()),
    }
}

fn table(entries: &[ListEntry], bytes: ByteStyle) -> Table {
    let row = |entry: &ListEntry| {
        let name = bytes.escaped(&entry.name);
        let Some(last) = entry.version.as_ref().filter(|_| !entry.is_prefix) else {
            return vec![counted(entry.keys, "key"), String::new(), String::new(), String::new(), name];
        };
        let [time, user, _] = author::cells(last.author.as_ref());
        vec![go::size(last.value_bytes), version::revision(last).to_string(), time, user, name]
    };
    Table::new(&["SIZE", "REVISION", "WRITTEN", "USER", "NAME"], entries.iter().map(row))
}

to_json!(
    ListEntry: entry => Object::default()
        .bytes("name", &entry.name)
        .always("is_prefix", entry.is_prefix)
        .unless_zero("keys", entry.keys)
        .message("version", entry.version.as_ref()),
);

#[cfg(test)]
mod tests {
    use holdfast_client::proto::mvccpb::KeyValue;
    use holdfast_client::proto::v1::{Author, KeyVersion};

    use super::*;

    #[test]
    fn prefixes_show_their_keys_and_keys_their_last_write() {
        let version = KeyVersion {
            kv: Some(KeyValue { mod_revision: 17, ..KeyValue::default() }),
            value_bytes: 2048,
            author: Some(Author { user: "ann".into(), ..Author::default() }),
            is_deletion: false,
        };
        let entries = [
            ListEntry { name: "app/a\nb".into(), version: Some(version), ..ListEntry::default() },
            ListEntry { name: "app/users/".into(), is_prefix: true, keys: 300, version: None },
        ];
        let expected = [
            "    SIZE  REVISION  WRITTEN               USER  NAME",
            "  2.0 kB        17  1970-01-01T00:00:00Z  ann   app/a\\nb",
            "300 keys                                        app/users/",
        ];
        assert_eq!(table(&entries, ByteStyle::Raw).plain_lines(2), expected);
    }
}
