//! The keys of a prefix at one revision, in order and in pages.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::restore_target::Point;
use holdfast_proto::v1::{BackupProgress, ReadArchivedKeysRequest};
use tonic::Code;

use super::PrefixRestore;
use crate::backup::Updates;
use crate::long_operation::interrupted;
use crate::range::make_prefix;
use crate::{Client, Error};

/// Few, because each value may have megabytes.
const PAGE_KEYS: i64 = 128;

pub(super) struct Pages {
    pub revision: i64,
    source: Source,
    page: VecDeque<KeyValue>,
    has_more: bool,
}

enum Source {
    History { client: Client, next_key: Bytes, range_end: Bytes },
    Archive(Box<Updates>),
}

fn range_of(prefix: &Bytes) -> (Bytes, Bytes) {
    let (mut key, mut range_end) = (prefix.clone(), Bytes::new());
    make_prefix(&mut key, &mut range_end);
    (key, range_end)
}

impl Pages {
    /// Uses the archive only if the cluster's history does not have the target.
    pub async fn of_target(
        client: &Client,
        restore: &PrefixRestore,
        on_progress: &mut impl FnMut(&BackupProgress),
    ) -> Result<Self, Error> {
        let from_history = match restore.target.point {
            Some(Point::Revision(revision)) => Self::of_history(client, &restore.prefix, revision).await,
            Some(Point::UnixS(unix_s)) => match client.revision_at(unix_s).await {
                Ok(revision) => Self::of_history(client, &restore.prefix, revision).await,
                Err(error) => Err(error),
            },
            None => {
                return Err(Error::InvalidArgument("the cluster is at `latest`; give a revision or a time".to_owned()));
            }
        };
        let reason = match from_history {
            Err(Error::Rejected { code: Code::OutOfRange, message }) if !message.contains("future revision") => message,
            other => return other,
        };
        Self::of_archive(client, restore, on_progress).await.map_err(|error| match error {
            Error::Rejected { code, message } => {
                let [reason, message] = [&reason, &message].map(|text| text.trim_start_matches("holdfast: "));
                let message = if code == Code::PermissionDenied { "that needs the role root" } else { message };
                Error::Rejected { code, message: format!("{reason}, and the archive cannot be used: {message}") }
            }
            other => other,
        })
    }

    /// `revision` 0 is the newest.
    pub async fn of_history(client: &Client, prefix: &Bytes, revision: i64) -> Result<Self, Error> {
        let (next_key, range_end) = range_of(prefix);
        Self::open(revision, Source::History { client: client.clone(), next_key, range_end }, &mut |_| {}).await
    }

    async fn of_archive(
        client: &Client,
        restore: &PrefixRestore,
        on_progress: &mut impl FnMut(&BackupProgress),
    ) -> Result<Self, Error> {
        let (key, range_end) = range_of(&restore.prefix);
        let request = &ReadArchivedKeysRequest { target: Some(restore.target), key, range_end };
        let updates = client.start_backup(|mut stub| async move { stub.read_keys(request.clone()).await }).await?;
        Self::open(0, Source::Archive(Box::new(updates)), on_progress).await
    }

    async fn open(revision: i64, source: Source, on_progress: &mut impl FnMut(&BackupProgress)) -> Result<Self, Error> {
        let mut pages = Self { revision, source, page: VecDeque::new(), has_more: true };
        pages.read_page(on_progress).await.map(|()| pages)
    }

    pub fn is_from_archive(&self) -> bool {
        matches!(self.source, Source::Archive(_))
    }

    pub async fn peek(&mut self) -> Result<Option<&KeyValue>, Error> {
        while self.page.is_empty() && self.has_more {
            self.read_page(&mut |_| {}).await?;
        }
        Ok(self.page.front())
    }

    /// Takes what [`Pages::peek`] has returned.
    pub fn pop(&mut self) -> Option<KeyValue> {
        self.page.pop_front()
    }

    async fn read_page(&mut self, on_progress: &mut impl FnMut(&BackupProgress)) -> Result<(), Error> {
        match &mut self.source {
            Source::History { client, next_key, range_end } => {
                let get = client.get(next_key.to_vec()).range(range_end.to_vec());
                let page = get.revision(self.revision).limit(PAGE_KEYS).await?;
                if self.revision == 0 {
                    self.revision = page.header.unwrap_or_default().revision;
                }
                if let Some(last) = page.kvs.last() {
                    *next_key = [&last.key[..], &[0]].concat().into();
                }
                (self.page, self.has_more) = (page.kvs.into(), page.more);
            }
            Source::Archive(updates) => {
                let Update::Keys(keys) = updates.next(on_progress).await? else { return Err(interrupted("no keys")) };
                (self.revision, self.page, self.has_more) = (keys.revision, keys.kvs.into(), keys.more);
            }
        }
        Ok(())
    }
}
