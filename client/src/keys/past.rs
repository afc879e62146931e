//! Reads keys as they were at an earlier time or revision: from the cluster's history, else from its archive.

use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::reason::Reason;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::{BackupProgress, ReadArchivedKeysRequest, RestoreTarget};
use tonic::Code;

use crate::call::long_operation::interrupted;
use crate::keys::archive::explain;
use crate::{Client, Error, Get};

/// The result of [`Get::at`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PastRange {
    /// From the archive, its header has only the revision that was read.
    pub response: RangeResponse,
    /// The cluster's history did not have the target.
    pub is_from_archive: bool,
    /// How the keys from the archive may differ from those at the target, for people.
    pub warnings: Vec<String>,
}

impl Get<Client> {
    /// Reads the state at a time or revision. If that is compacted, a member restores it from the archive, which needs
    /// the role root and may take minutes. Calls `on_progress` meanwhile. Times and the archive need Holdfast.
    ///
    /// # Errors
    /// Rejected if neither the history nor the archive has the target. The archive cannot sort or filter.
    pub async fn at(
        self,
        target: RestoreTarget,
        mut on_progress: impl FnMut(&BackupProgress),
    ) -> Result<PastRange, Error> {
        let reason = match self.client.revision_of(target).await {
            Ok(revision) => match self.clone().revision(revision).await {
                Err(error @ Error::Rejected { .. }) if error.reason() == Some(Reason::Compacted) => {
                    format!("revision {revision} is compacted")
                }
                read => return read.map(|response| PastRange { response, ..PastRange::default() }),
            },
            Err(Error::Rejected { code: Code::OutOfRange, message }) => message,
            Err(error) => return Err(error),
        };
        self.read_archive(target, &mut on_progress).await.map_err(|error| explain(&reason, error))
    }

    async fn read_archive(
        &self,
        target: RestoreTarget,
        on_progress: &mut impl FnMut(&BackupProgress),
    ) -> Result<PastRange, Error> {
        let rejected = |code, message: &str| Err(Error::Rejected { code, message: message.to_owned() });
        let get = &self.request;
        if is_sorted_or_filtered(get) {
            return rejected(Code::Unimplemented, "it cannot sort or filter keys");
        }
        let (key, range_end) = (get.key.clone(), get.range_end.clone());
        let request = &ReadArchivedKeysRequest { target: Some(target), key, range_end, timeline: String::new() };
        let client = &self.client;
        let mut updates =
            client.start_archive_operation(|mut stub| async move { stub.read_keys(request.clone()).await }).await?;
        let (mut past, mut bytes) = (PastRange { is_from_archive: true, ..PastRange::default() }, 0);
        loop {
            let Update::Keys(page) = updates.next(on_progress).await? else { return Err(interrupted("no keys")) };
            past.warnings.extend(page.warnings);
            bytes += page.kvs.into_iter().map(|kv| add_key(&mut past.response, get, kv)).sum::<usize>();
            if bytes > self.client.core.options.response_bytes_max {
                return rejected(Code::ResourceExhausted, "the response is too large; read fewer keys");
            }
            if !page.more {
                past.response.header = Some(ResponseHeader { revision: page.revision, ..ResponseHeader::default() });
                return Ok(past);
            }
        }
    }
}

fn is_sorted_or_filtered(get: &RangeRequest) -> bool {
    let bounds = [get.min_mod_revision, get.max_mod_revision, get.min_create_revision, get.max_create_revision];
    get.sort_target() != SortTarget::Key || get.sort_order() == SortOrder::Descend || bounds != [0; 4]
}

/// Adds the next key of the range as a member would. Returns the bytes that the response has gained.
fn add_key(response: &mut RangeResponse, get: &RangeRequest, mut kv: KeyValue) -> usize {
    response.count += 1;
    response.more = !get.count_only && get.limit > 0 && response.count > get.limit;
    if get.count_only || response.more {
        return 0;
    }
    if get.keys_only {
        // A copy, because the key shares its buffer with the values of its page.
        kv = KeyValue { key: kv.key.to_vec().into(), value: bytes::Bytes::new(), ..kv };
    }
    let bytes = size_of_val(&kv) + kv.key.len() + kv.value.len();
    response.kvs.push(kv);
    bytes
}
