//! Output of `backup`.

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::doctor_check::Result as CheckResult;
use holdfast_client::proto::v1::{
    ArchiveInspection, ArchiveListing, ArchivedBase, ArchivedCluster, BackupStatusResponse, DoctorCheck, DoctorReport,
    DrillReport, DrillRestore, PruneReport, RestorableRange, RestoreTarget, VerifyReport,
};

use crate::output::age::when;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson, counted, go};

fn text(lines: Vec<String>) -> Vec<u8> {
    crate::output::lines(lines.into_iter())
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

fn totals(inspection: Option<ArchiveInspection>) -> String {
    let ArchiveInspection { objects, bytes, gaps, .. } = inspection.unwrap_or_default();
    format!("{} in {}, {}", go::size(bytes), counted(objects, "object"), counted(gaps, "gap"))
}

fn texts(texts: &[String]) -> Vec<Json> {
    texts.iter().map(Json::from).collect()
}

fn list<M: ToJson>(messages: &[M]) -> Vec<Json> {
    messages.iter().map(ToJson::json).collect()
}

impl Simple for BackupStatusResponse {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        if self.url.is_empty() {
            return b"No archive: this member has no --archive-url. See docs/operate/backup.md.\n".to_vec();
        }
        let restorable =
            if self.is_restorable { format!("yes, up to revision {}", self.revision) } else { "NO".to_owned() };
        let base = self.base.as_ref().map(|base| {
            format!(
                "{}, revision {}, {}, by {}",
                when(base.created_unix_ms),
                base.revision,
                go::size(base.bytes),
                base.member_name
            )
        });
        let size = self.inspection.map(|it| format!("{}, listed {}", totals(Some(it)), when(it.unix_ms)));
        let drill = self.last_drill.as_ref().map(|drill| {
            format!("{} {}", if drill.has_passed { "passed" } else { "FAILED" }, when(drill.started_unix_ms))
        });
        let mut lines = vec![
            format!("Archive:     {}", self.url),
            format!("Timeline:    {}", self.timeline),
            format!("Encrypted:   {}", if self.is_encrypted { "yes" } else { "no" }),
            format!("Restorable:  {restorable}"),
            format!("Lag:         {:.1} s", seconds(self.lag_ms)),
            format!("Last base:   {}", base.as_deref().unwrap_or("none known")),
            format!("Size:        {}", size.as_deref().unwrap_or("not listed yet")),
            format!("Last drill:  {}", drill.as_deref().unwrap_or("none known")),
        ];
        lines.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}")));
        text(lines)
    }
}

impl ToJson for BackupStatusResponse {
    fn json(&self) -> Json {
        Object::default()
            .always("url", &self.url)
            .always("timeline", &self.timeline)
            .always("encrypted", self.is_encrypted)
            .always("restorable", self.is_restorable)
            .always("revision", self.revision)
            .always("lag_ms", self.lag_ms)
            .message("base", self.base.as_ref())
            .message("inspection", self.inspection.as_ref())
            .message("last_drill", self.last_drill.as_ref())
            .always("drill_passed_unix_ms", self.drill_passed_unix_ms)
            .always("warnings", texts(&self.warnings))
            .into()
    }
}

impl ToJson for ArchiveInspection {
    fn json(&self) -> Json {
        let object = Object::default().always("unix_ms", self.unix_ms).always("objects", self.objects);
        object.always("bytes", self.bytes).always("gaps", self.gaps).into()
    }
}

impl Simple for ArchivedBase {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let (size, uploaded) = (go::size(self.bytes), go::size(self.uploaded_bytes));
        text(vec![format!(
            "Base of revision {} archived by {}: {size}, {uploaded} of it new.",
            self.revision, self.member_name
        )])
    }
}

impl ToJson for ArchivedBase {
    fn json(&self) -> Json {
        Object::default()
            .always("key", &self.key)
            .always("created_unix_ms", self.created_unix_ms)
            .always("index", self.index)
            .always("revision", self.revision)
            .always("bytes", self.bytes)
            .always("uploaded_bytes", self.uploaded_bytes)
            .always("member", &self.member_name)
            .into()
    }
}

impl Tabular for ArchiveListing {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.bases.iter().map(|base| {
            let (size, new) = (go::size(base.bytes), go::size(base.uploaded_bytes));
            // As a target, this time includes the base.
            vec![
                RestoreTarget::time_ms(base.created_unix_ms + 1).to_string(),
                base.revision.to_string(),
                size,
                new,
                base.member_name.clone(),
            ]
        });
        Some(vec![Table::new(&["BASE", "REVISION", "SIZE", "NEW", "MEMBER"], rows)])
    }
}

impl Simple for ArchiveListing {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let mut lines = vec![format!("Timeline {}: {}", self.timeline, totals(self.inspection))];
        lines.extend(self.cluster.iter().map(|cluster| format!("Cluster {cluster}")));
        for table in self.table(bytes).iter().flatten() {
            lines.extend(table.text().lines().map(str::to_owned));
        }
        lines.extend(self.ranges.iter().map(|range| format!("Restorable {range}")));
        if self.ranges.is_empty() {
            lines.push("NOTHING CAN BE RESTORED: there is no whole base. The cluster makes one.".to_owned());
        }
        text(lines)
    }
}

impl ToJson for ArchiveListing {
    fn json(&self) -> Json {
        let object =
            Object::default().always("timeline", &self.timeline).message("inspection", self.inspection.as_ref());
        let object = object.message("cluster", self.cluster.as_ref());
        object.always("bases", list(&self.bases)).always("ranges", list(&self.ranges)).into()
    }
}

impl ToJson for ArchivedCluster {
    fn json(&self) -> Json {
        Object::default()
            .always("name", &self.name)
            .always("members", texts(&self.members))
            .unless_zero("parent_timeline", &self.parent_timeline)
            .unless_zero("parent_revision", self.parent_revision)
            .into()
    }
}

impl ToJson for RestorableRange {
    fn json(&self) -> Json {
        let object =
            Object::default().always("first_revision", self.first_revision).always("first_unix_ms", self.first_unix_ms);
        object.unless_zero("last_revision", self.last_revision).always("last_unix_ms", self.last_unix_ms).into()
    }
}

impl Simple for VerifyReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let level = self.level().as_str_name().to_lowercase();
        let mut lines: Vec<String> = self.problems.iter().map(|problem| format!("DAMAGED  {problem}")).collect();
        lines.push(format!(
            "Verified at level {level}: {}, {}.",
            totals(self.inspection),
            counted(self.problem_count, "problem")
        ));
        if !self.is_latest_restorable {
            lines.push(
                "The newest state is affected. The cluster makes a new base; `backup status` shows it.".to_owned(),
            );
        } else if self.problem_count > 0 {
            lines.push("The newest state is not affected.".to_owned());
        }
        text(lines)
    }
}

impl ToJson for VerifyReport {
    fn json(&self) -> Json {
        Object::default()
            .always("level", self.level().as_str_name().to_lowercase())
            .message("inspection", self.inspection.as_ref())
            .always("latest_restorable", self.is_latest_restorable)
            .always("problem_count", self.problem_count)
            .always("problems", texts(&self.problems))
            .into()
    }
}

impl Simple for PruneReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let (verb, size) = (if self.dry_run { "Would delete" } else { "Deleted" }, go::size(self.bytes));
        let mut lines = vec![format!(
            "{verb} {}, {size}; {} expired.",
            counted(self.objects, "object"),
            counted(self.bases, "base")
        )];
        if self.locked_objects > 0 {
            lines.push(format!("Kept until the store's lock ends: {}.", counted(self.locked_objects, "object")));
        }
        if !self.kept_because.is_empty() {
            lines.push(format!("Warning: old objects are kept, because {}", self.kept_because));
        }
        text(lines)
    }
}

impl ToJson for PruneReport {
    fn json(&self) -> Json {
        let object = Object::default()
            .always("dry_run", self.dry_run)
            .always("bases", self.bases)
            .always("objects", self.objects);
        object
            .always("bytes", self.bytes)
            .unless_zero("locked_objects", self.locked_objects)
            .unless_zero("kept_because", &self.kept_because)
            .into()
    }
}

impl Simple for DoctorReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let line = |check: &DoctorCheck| {
            let result = match check.result() {
                CheckResult::Passed => "ok",
                CheckResult::Warning => "warning",
                CheckResult::Failed => "FAILED",
            };
            format!("{result:<8} {:<14} {}", check.name, check.detail).trim_end().to_owned()
        };
        text(self.checks.iter().map(line).collect())
    }
}

impl ToJson for DoctorReport {
    fn json(&self) -> Json {
        let check = |check: &DoctorCheck| {
            let object = Object::default().always("name", &check.name).always("result", check.result().as_str_name());
            object.always("detail", &check.detail).into()
        };
        Object::default().always("checks", self.checks.iter().map(check).collect::<Vec<Json>>()).into()
    }
}

impl Simple for DrillReport {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let result = if self.has_passed { "passed" } else { "FAILED" };
        let mut lines = vec![
            format!("Restore drill {result}: {}, on {}", utc_text(self.started_unix_ms), self.member_name),
            match self.as_of_unix_ms {
                0 => {
                    format!("Recovery point:  {:.1} s of writes were not archived yet", seconds(self.recovery_point_ms))
                }
                unix_ms => format!("As of:           {}", utc_text(unix_ms)),
            },
            format!("Gaps:            {}", self.gaps),
        ];
        for (name, restore) in ["Newest state:", "Random point:"].iter().zip(&self.restores) {
            let DrillRestore { revision, recovery_time_ms, downloaded_bytes, keys, is_equal } = restore;
            let (took, size) = (seconds(*recovery_time_ms), go::size(*downloaded_bytes));
            let result = if *is_equal { "equal to" } else { "DIFFERENT from" };
            lines.push(format!(
                "{name:<16} revision {revision}, recovery time {took:.1} s, {size}, {keys} keys, {result} the cluster"
            ));
        }
        if self.whole_recovery_ms != 0 {
            let took = seconds(self.whole_recovery_ms);
            lines.push(format!("Whole recovery:  about {took:.0} s for `recover` after the loss of all members"));
        }
        lines.extend(self.problems.iter().map(|problem| format!("Problem: {problem}")));
        text(lines)
    }
}

impl ToJson for DrillReport {
    fn json(&self) -> Json {
        Object::default()
            .always("passed", self.has_passed)
            .always("started", utc_text(self.started_unix_ms))
            .always("member", &self.member_name)
            .unless_zero("as_of_unix_ms", self.as_of_unix_ms)
            .always("recovery_point_ms", self.recovery_point_ms)
            .unless_zero("whole_recovery_ms", self.whole_recovery_ms)
            .always("gaps", self.gaps)
            .always("restores", list(&self.restores))
            .always("problems", texts(&self.problems))
            .into()
    }
}

impl ToJson for DrillRestore {
    fn json(&self) -> Json {
        let object =
            Object::default().always("revision", self.revision).always("recovery_time_ms", self.recovery_time_ms);
        object
            .always("downloaded_bytes", self.downloaded_bytes)
            .always("keys", self.keys)
            .always("equal", self.is_equal)
            .into()
    }
}

impl Tabular for BackupStatusResponse {}
impl Tabular for ArchivedBase {}
impl Tabular for VerifyReport {}
impl Tabular for PruneReport {}
impl Tabular for DoctorReport {}
impl Tabular for DrillReport {}
