//! The keys of a prefix at one revision, in order and in pages. A compaction may come at any page.

use std::collections::VecDeque;

use bytes::Bytes;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::restore_target::Point;
use holdfast_proto::v1::{ReadArchivedKeysRequest, RestoreTarget};
use tonic::Code;

use super::{PrefixRestore, RestoreEvent};
use holdfast_client::internal::interrupted;
use holdfast_client::internal::make_prefix;
use holdfast_client::internal::{Updates, explain};
use holdfast_client::{Client, Error, Reason};

/// Few, because each value may have megabytes.
const PAGE_KEYS: i64 = 128;
/// Of an earlier revision, read before the first write. So a compaction cannot end the restore of a smaller prefix
/// halfway, even without an archive.
const READ_AHEAD_BYTES: usize = 128 * 1024 * 1024;

pub(super) struct Pages {
    /// Of the first page.
    pub revision: i64,
    client: Client,
    source: Source,
    next_key: Bytes,
    range_end: Bytes,
    keys: VecDeque<KeyValue>,
    has_more: bool,
}

enum Source {
    /// The cluster's history. After a compaction, the archive has the rest.
    History,
    /// The cluster's keys at this revision. After a compaction it is 0, and the rest is read at the newest.
    Present(i64),
    /// With the timeline that was requested.
    Archive(Box<Updates>, String),
}

impl Pages {
    fn new(client: &Client, prefix: &Bytes, revision: i64, source: Source) -> Self {
        let (mut next_key, mut range_end) = (prefix.clone(), Bytes::new());
        make_prefix(&mut next_key, &mut range_end);
        Self { revision, client: client.clone(), source, next_key, range_end, keys: VecDeque::new(), has_more: true }
    }

    /// Call [`Pages::go_to`] before the first page.
    pub fn of_history(client: &Client, prefix: &Bytes) -> Self {
        Self::new(client, prefix, 0, Source::History)
    }

    pub async fn of_target(
        client: &Client,
        restore: &PrefixRestore,
        on_event: &mut impl FnMut(RestoreEvent<'_>),
    ) -> Result<Self, Error> {
        let mut pages = Self::of_history(client, &restore.prefix);
        match &restore.timeline {
            Some(timeline) => pages.open_archive(restore.target, timeline, on_event).await?,
            None => pages.go_to(restore.target, on_event).await?,
        }
        pages.read_ahead(on_event).await
    }

    /// Sets the revision. Uses the archive only if the cluster's history does not have the target.
    pub async fn go_to(
        &mut self,
        target: RestoreTarget,
        on_event: &mut impl FnMut(RestoreEvent<'_>),
    ) -> Result<(), Error> {
        match target.point {
            Some(Point::Revision(revision)) => self.revision = revision,
            Some(Point::UnixS(_)) => match self.client.revision_of(target).await {
                Ok(revision) => self.revision = revision,
                Err(Error::Rejected { code: Code::OutOfRange, message }) => {
                    self.open_archive(target, "", on_event).await.map_err(|error| explain(&message, error))?;
                }
                Err(error) => return Err(error),
            },
            None => {
                return Err(Error::InvalidArgument("the cluster is at `latest`; give a revision or a time".to_owned()));
            }
        }
        Ok(())
    }

    pub fn continue_after(&mut self, key: &[u8]) {
        self.next_key = [key, &[0]].concat().into();
    }

    pub async fn of_revision(
        client: &Client,
        prefix: &Bytes,
        revision: i64,
        on_event: &mut impl FnMut(RestoreEvent<'_>),
    ) -> Result<Self, Error> {
        Self::new(client, prefix, revision, Source::History).read_ahead(on_event).await
    }

    /// After a compaction, keys may be newer than [`Pages::revision`].
    pub async fn of_present(client: &Client, prefix: &Bytes) -> Result<Self, Error> {
        let mut pages = Self::new(client, prefix, 0, Source::Present(0));
        pages.revision = pages.read_cluster(0).await?;
        pages.source = Source::Present(pages.revision);
        Ok(pages)
    }

    async fn read_ahead(mut self, on_event: &mut impl FnMut(RestoreEvent<'_>)) -> Result<Self, Error> {
        let mut bytes = 0;
        while self.has_more && bytes < READ_AHEAD_BYTES && !self.is_from_archive() {
            let read = self.keys.len();
            self.read_page(on_event).await?;
            bytes += self.keys.range(read..).map(|kv| size_of_val(kv) + kv.key.len() + kv.value.len()).sum::<usize>();
        }
        Ok(self)
    }

    pub fn is_from_archive(&self) -> bool {
        matches!(self.source, Source::Archive(..))
    }

    pub async fn peek(&mut self) -> Result<Option<&KeyValue>, Error> {
        while self.keys.is_empty() && self.has_more {
            self.read_page(&mut |_| {}).await?;
        }
        Ok(self.keys.front())
    }

    /// Takes what [`Pages::peek`] has returned.
    pub fn pop(&mut self) -> Option<KeyValue> {
        self.keys.pop_front()
    }

    /// Takes all keys that have been read, or else the next page. Only for the history of this cluster. It may be
    /// repeated after an error.
    pub async fn take_page(
        &mut self,
        on_event: &mut impl FnMut(RestoreEvent<'_>),
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        while self.keys.is_empty() && self.has_more {
            // A stream of the archive ends with its error. The history leads to a new one.
            self.read_page(on_event).await.inspect_err(|_| self.source = Source::History)?;
        }
        Ok((!self.keys.is_empty()).then(|| self.keys.drain(..).collect()))
    }

    fn add_page(&mut self, kvs: Vec<KeyValue>, has_more: bool) {
        if let Some(last) = kvs.last() {
            self.continue_after(&last.key);
        }
        self.has_more = has_more;
        self.keys.extend(kvs);
    }

    async fn read_page(&mut self, on_event: &mut impl FnMut(RestoreEvent<'_>)) -> Result<(), Error> {
        let revision = match self.source {
            Source::History => self.revision,
            Source::Present(revision) => revision,
            Source::Archive(..) => return self.read_archive(on_event).await.map(drop),
        };
        match self.read_cluster(revision).await {
            Err(error @ Error::Rejected { .. }) if error.reason() == Some(Reason::Compacted) => {}
            read => return read.map(drop),
        }
        if matches!(self.source, Source::Present(_)) {
            self.source = Source::Present(0);
            return self.read_cluster(0).await.map(drop);
        }
        let opened = self.open_archive(RestoreTarget::revision(revision), "", on_event).await;
        opened.map_err(|error| explain(&format!("revision {revision} is compacted"), error))
    }

    /// `revision` 0 is the newest. Returns the newest.
    async fn read_cluster(&mut self, revision: i64) -> Result<i64, Error> {
        let get = self.client.get(self.next_key.to_vec()).range(self.range_end.to_vec());
        let page = get.revision(revision).limit(PAGE_KEYS).await?;
        self.add_page(page.kvs, page.more);
        Ok(page.header.unwrap_or_default().revision)
    }

    /// Continues at the next key, and reads one page.
    async fn open_archive(
        &mut self,
        target: RestoreTarget,
        timeline: &str,
        on_event: &mut impl FnMut(RestoreEvent<'_>),
    ) -> Result<(), Error> {
        let (key, range_end) = (self.next_key.clone(), self.range_end.clone());
        let request = &ReadArchivedKeysRequest { target: Some(target), key, range_end, timeline: timeline.to_owned() };
        let updates = self
            .client
            .start_archive_operation(|mut stub| async move { stub.read_keys(request.clone()).await })
            .await?;
        self.source = Source::Archive(Box::new(updates), timeline.to_owned());
        self.read_archive(on_event).await?.iter().for_each(|warning| on_event(RestoreEvent::Warning(warning)));
        Ok(())
    }

    /// Returns the warnings.
    async fn read_archive(&mut self, on_event: &mut impl FnMut(RestoreEvent<'_>)) -> Result<Vec<String>, Error> {
        let Source::Archive(updates, timeline) = &mut self.source else { return Ok(Vec::new()) };
        let update = updates.next(&mut |progress| on_event(RestoreEvent::Progress(progress))).await?;
        let Update::Keys(keys) = update else { return Err(interrupted("no keys")) };
        if keys.timeline != *timeline {
            let message = "this member cannot read another timeline; upgrade it".to_owned();
            return Err(Error::Rejected { code: Code::Unimplemented, message });
        }
        self.revision = keys.revision;
        self.add_page(keys.kvs, keys.more);
        Ok(keys.warnings)
    }
}
