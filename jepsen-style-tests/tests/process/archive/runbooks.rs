//! Runs the commands of the restore runbooks, as the documents have them, on three machines with the package's layout.
//!
//! A machine is a folder with `etc/holdfast` and `var/lib/holdfast`. The test takes the place of `systemctl`. If it
//! runs as root, the members run as another user.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use holdfast_jepsen::testbed::process::{
    ProcessCluster, WAIT_TIMEOUT, command, holdfast_bin, holdfastctl_bin, run, until,
};

use super::fixture::{Store, archived, ctl, expect};

const DATA_DIR: &str = "/var/lib/holdfast/data";
const SERVICE_UID: u32 = 65534;
const SURVIVOR: usize = 0;

fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(project_file(path)).unwrap()
}

struct Machines {
    /// Stopped before the folder of `cluster` is removed.
    services: [Option<Child>; 3],
    /// Only for addresses, clients and the folder.
    cluster: ProcessCluster,
    /// `None` unless the test runs as root.
    uid: Option<u32>,
    archive_url: String,
}

impl Machines {
    fn install(store: &Store) -> Self {
        let mut cluster = ProcessCluster::prepare(&store.spec(3));
        (0..3).for_each(|node| cluster.use_join(node));
        let uid = (cluster.folder().metadata().unwrap().uid() == 0).then_some(SERVICE_UID);
        for folder in [cluster.folder(), store.folder.path()] {
            std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        chown(store.dir(), uid, uid).unwrap();
        // The other user may not enter the build directory.
        let program = cluster.folder().join("holdfast");
        std::fs::hard_link(holdfast_bin(), &program)
            .or_else(|_| std::fs::copy(holdfast_bin(), &program).map(drop))
            .unwrap();
        let machines = Self { services: [None, None, None], cluster, uid, archive_url: store.location.url.clone() };
        for node in 0..3 {
            let flags = machines.cluster.args(node);
            let settings = flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
            let line = |(key, value)| format!("{key}: {}\n", if key == "data-dir" { DATA_DIR } else { value });
            for dir in ["/etc/holdfast", "/var/lib/holdfast"] {
                std::fs::create_dir_all(machines.on(node, dir)).unwrap();
            }
            chown(machines.on(node, "/var/lib/holdfast"), uid, uid).unwrap();
            let config = machines.on(node, &settings.map(line).collect::<String>());
            std::fs::write(machines.on(node, "/etc/holdfast/holdfast.yaml"), config).unwrap();
        }
        machines
    }

    /// Moves the package's paths in a text into the folder of a machine.
    fn on(&self, node: usize, text: &str) -> String {
        let folder = self.cluster.folder().display();
        let moved = |text: String, dir: &str| text.replace(dir, &format!("{folder}/machine-{node}{dir}"));
        let text = ["/etc/holdfast", "/var/lib/holdfast"].into_iter().fold(text.to_owned(), moved);
        text.replace("/usr/bin/holdfast", &format!("{folder}/holdfast"))
    }

    fn service(&self, node: usize) -> Command {
        let unit = read("deploy/systemd/holdfast.service");
        let line = self.on(node, unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap());
        let mut words = line.split(' ');
        let mut service = command(words.next().unwrap().as_ref());
        service.args(words).stderr(std::fs::File::create(self.log_file(node)).unwrap());
        if let Some(uid) = self.uid {
            service.uid(uid).gid(uid);
        }
        service
    }

    fn log_file(&self, node: usize) -> PathBuf {
        self.cluster.folder().join(format!("service-{node}.log"))
    }

    fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.log_file(node)).unwrap_or_default()
    }

    fn start(&mut self, node: usize) {
        assert!(self.services[node].is_none(), "the member still runs");
        self.services[node] = Some(self.service(node).spawn().unwrap());
    }

    fn stop(&mut self, node: usize) {
        if let Some(mut service) = self.services[node].take() {
            service.kill().unwrap();
            service.wait().unwrap();
        }
    }

    fn lose_disk(&mut self, node: usize) {
        self.stop(node);
        self.shell(node, "rm -rf /var/lib/holdfast/*");
    }

    fn shell(&self, node: usize, line: &str) -> String {
        let line = self.on(node, line).replace("<a surviving member>", &self.cluster.endpoint(SURVIVOR));
        let line = line.replace("s3://bucket/prefix", &self.archive_url);
        let (folder, endpoints) = (self.cluster.folder().display(), self.cluster.endpoints().join(","));
        let tools = holdfastctl_bin().parent().unwrap().display().to_string();
        let script =
            format!("cd {folder}; export PATH={folder}:{tools}:$PATH HOLDFASTCTL_ENDPOINTS={endpoints}; {line}");
        let ran = tokio::task::block_in_place(|| run("sh".as_ref(), &["-ec".to_owned(), script], "", 2 * WAIT_TIMEOUT));
        assert_eq!(ran.code, Some(0), "{line}: {}", ran.combined_output());
        ran.out()
    }

    /// Runs the marked blocks of a page. Returns the output of the last command.
    fn follow(&mut self, page: &str) -> String {
        let (page, mut output) = (read(page), None);
        for block in page.split("<!-- run: ").skip(1) {
            let lines = block.split("```").nth(1).unwrap().lines().skip(1).map(str::trim).filter(|it| !it.is_empty());
            for node in 0..if block.starts_with("each") { 3 } else { 1 } {
                for line in lines.clone() {
                    match line {
                        "systemctl stop holdfast" => self.stop(node),
                        "systemctl start --no-block holdfast" => self.start(node),
                        "holdfastctl recover" => output = Some(self.shell(node, "echo yes | holdfastctl recover")),
                        _ => output = Some(self.shell(node, line)),
                    }
                }
            }
        }
        output.expect("a page with commands")
    }

    /// Every member must serve the data. Returns the revision.
    async fn revision(&self) -> i64 {
        let mut revision = 0;
        for node in 0..3 {
            let client = self.cluster.client_of(node, WAIT_TIMEOUT);
            let read =
                until(WAIT_TIMEOUT, "read", || async { client.get("precious").await.map_err(|e| e.to_string()) }).await;
            assert_eq!(read.kvs[0].value, "data");
            revision = read.header.unwrap().revision;
        }
        revision
    }

    /// Returns the revision.
    async fn write(&self) -> i64 {
        self.cluster.client().put("later", "write").await.unwrap().header.unwrap().revision
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for node in 0..3 {
            self.stop(node);
            if std::thread::panicking() {
                eprintln!("---- machine {node}:\n{}", self.log(node));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn runbooks_bring_back_the_data() {
    let store = Store::directory();
    let mut machines = Machines::install(&store);
    (0..3).for_each(|node| machines.start(node));
    expect(&ctl(&machines.cluster, "init --timeout=60s"), 0, &["created"]);
    expect(&ctl(&machines.cluster, "--command-timeout=60s put precious data"), 0, &[]);
    archived(&machines.cluster).await;
    let lost = machines.write().await;

    (0..3).for_each(|node| machines.lose_disk(node));
    (0..3).for_each(|node| machines.start(node));
    expect(&ctl(&machines.cluster, "init --timeout=60s"), 1, &["earlier data found"]);
    machines.shell(0, "holdfast restore --config-file /etc/holdfast/holdfast.yaml --to latest 2>&1 | grep -q init");
    assert!(machines.follow("docs/runbooks/recover.md").contains("precious"));
    let saved = machines.revision().await;
    assert!(saved > lost, "{saved} after {lost}");

    (1..3).for_each(|node| machines.lose_disk(node));
    machines.shell(0, "holdfastctl --endpoints <a surviving member> snapshot save backup.db --without-quorum");
    let mut lost = saved;
    // The same file twice.
    for _ in 0..2 {
        assert!(machines.follow("docs/operate/snapshots.md").contains("precious"));
        let first = machines.revision().await;
        assert!(first > lost, "{first} after {lost}");
        lost = machines.write().await;
    }

    (0..3).for_each(|node| machines.lose_disk(node));
    for node in 0..3 {
        machines.shell(node, "install -m 644 backup.db /var/lib/holdfast/backup.db");
        machines.start(node);
    }
    machines.shell(0, "holdfastctl init --restore-snapshot /var/lib/holdfast/backup.db --keep-revisions");
    machines.shell(0, "rm backup.db && holdfastctl --command-timeout 60s get precious");
    assert_eq!(machines.revision().await, saved, "a planned move keeps the revisions");

    // `operator/repair/applicable.rs` has such an entry.
    machines.follow("docs/runbooks/member-exits.md");
    assert!(machines.follow("docs/operate/snapshots.md").contains("precious"));
    assert!(machines.revision().await > lost);
}

#[test]
fn documents_and_packages_name_one_data_directory() {
    let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let pages = list(project_file("docs")).flat_map(list);
    let others = ["config/holdfast.yaml", "docker/compose.yaml", "helm/holdfast/templates/statefulset.yaml"];
    let others = others.map(|file| project_file(&format!("deploy/{file}")));
    for file in pages.filter(|path| path.is_file()).chain(others) {
        let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
        for (at, _) in text.match_indices("/var/lib/") {
            let before = text[..at].trim_end_matches([' ', ':', '=']);
            let is_data_dir = ["data-dir", "DATA_DIR", "verify"].iter().any(|word| before.ends_with(word));
            assert!(
                !is_data_dir || text[at..].starts_with(DATA_DIR),
                "{}: {:?}",
                file.display(),
                text[at..].lines().next()
            );
        }
    }
    assert!(read("docs/start/install.md").contains(&format!("data-dir: {DATA_DIR}\n")));
}
