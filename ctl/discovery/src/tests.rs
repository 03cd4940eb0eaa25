// SPDX-License-Identifier: GPL-2.0
//! The rules, on hosts that are built in temporary directories.

use crate::discovered::Discovery;
use crate::discovered::Overrides;
use crate::dpkg::Status;
use crate::host::Host;
use crate::mentions::paths_in;
use crate::mounts::Mounts;
use crate::processes::Process;
use crate::processes::Processes;
use crate::workloads;
use pmig_host::paths::path_of;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_runtime::systemd::manager::Properties;
use pmig_sys::procfs::mountinfo::MountInfo;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::lchown;
use std::os::unix::fs::symlink;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use tempfile::TempDir;

const WWW: u32 = 33;
const DB: u32 = 107;
const PASSWD: &str =
    "www-data:x:33:33::/var/www:\ndb:x:107:107::/var/lib/database:\nann:x:1000:1000::/home/ann:\n";

pub(crate) struct Fixture {
    root: TempDir,
    mounts: Vec<MountInfo>,
    running: Vec<Process>,
    units: HashMap<String, Properties>,
    overrides: Overrides,
}

fn mount(device: &str, root: &str, point: &str, kind: &str) -> MountInfo {
    MountInfo {
        device: device.into(),
        root: root.into(),
        point: point.into(),
        kind: kind.into(),
        options: vec!["rw".into()],
        ..MountInfo::default()
    }
}

fn paths(list: &str) -> Vec<PathBuf> {
    list.split_whitespace().map(Into::into).collect()
}

fn candidate(path: impl Into<PathBuf>, treatment: Treatment) -> DataItem {
    DataItem {
        path: path.into(),
        treatment,
        ..DataItem::default()
    }
}

/// Lists the items, with a question mark after those in doubt.
fn summary(discovery: &Discovery) -> Vec<String> {
    let line = |item: &DataItem| {
        format!(
            "{:?} {}{}",
            item.treatment,
            item.path.display(),
            if item.doubt.is_some() { "?" } else { "" }
        )
    };
    discovery.workload.items.iter().map(line).collect()
}

fn item<'a>(discovery: &'a Discovery, path: &str) -> &'a DataItem {
    discovery
        .workload
        .items
        .iter()
        .find(|item| item.path == Path::new(path))
        .expect("the item")
}

fn objects<'a>(discovery: &'a Discovery, code: &str) -> Vec<&'a str> {
    discovery
        .found
        .iter()
        .filter(|found| found.obstacle.code == code)
        .map(|found| found.object.as_str())
        .collect()
}

/// Lists the directories whose files the destination compares.
fn compared(discovery: &Discovery) -> Vec<&str> {
    let files = discovery.references.files.iter();
    let mut directories = Vec::from_iter(files.filter_map(|file| file.directory.to_str()));
    directories.dedup();
    directories
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let fixture = Self {
            root: TempDir::new().expect("a directory"),
            mounts: vec![mount("8:1", "/", "/", "ext4")],
            running: Vec::new(),
            units: HashMap::new(),
            overrides: Overrides::default(),
        };
        fixture.write("/etc/passwd", PASSWD);
        fixture
    }

    /// Returns the real path, and creates its parent.
    pub(crate) fn place(&self, path: &str) -> PathBuf {
        let real = self.root.path().join(&path[1..]);
        fs::create_dir_all(real.parent().expect("a parent")).expect("directories");
        real
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        fs::write(self.place(path), text).expect("a file");
    }

    /// Creates files, and directories for the paths that end in a slash.
    pub(crate) fn create(&self, uid: u32, list: &str) {
        for path in list.split_whitespace() {
            match path.ends_with('/') {
                true => fs::create_dir_all(self.place(path)).expect("a directory"),
                false => self.write(path, "content"),
            }
            lchown(self.place(path), Some(uid), Some(uid)).expect("an owner");
        }
    }

    fn link(&self, uid: u32, path: &str, target: &str) {
        symlink(target, self.place(path)).expect("a symlink");
        lchown(self.place(path), Some(uid), Some(uid)).expect("an owner");
    }

    pub(crate) fn install(&self, package: &str, fields: &str, files: &str) {
        self.create(0, files);
        let list: Vec<&str> = files
            .split_whitespace()
            .map(|path| path.trim_end_matches('/'))
            .collect();
        self.write(
            &format!("/var/lib/dpkg/info/{package}.list"),
            &(list.join("\n") + "\n"),
        );
        let status = self
            .host()
            .text(Path::new("/var/lib/dpkg/status"))
            .expect("readable");
        self.write(
            "/var/lib/dpkg/status",
            &format!("{status}Package: {package}\nStatus: install ok installed\n{fields}\n\n"),
        );
    }

    pub(crate) fn start(
        &mut self,
        unit: &str,
        uids: &[u32],
        settings: &[(&str, &str)],
    ) -> &mut Process {
        let fragment = format!("/usr/lib/systemd/system/{unit}");
        let mut properties = Properties::from([("FragmentPath".into(), fragment)]);
        properties.extend(
            settings
                .iter()
                .map(|&(name, value)| (name.into(), value.into())),
        );
        self.units.insert(unit.into(), properties);
        self.running.extend(uids.iter().map(|&uid| Process {
            unit: Some(unit.into()),
            uid,
            gids: vec![uid],
            ..Process::default()
        }));
        self.running.last_mut().expect("a process")
    }

    pub(crate) fn host(&self) -> Host {
        Host::new(self.root.path(), Mounts(self.mounts.clone())).expect("a host")
    }

    fn try_discover(&self, unit: &str) -> io::Result<Discovery> {
        let (own, staying) = self
            .running
            .iter()
            .cloned()
            .partition(|process| process.unit.as_deref() == Some(unit));
        let processes = Processes {
            own,
            staying,
            views: vec![None],
            containers: Vec::new(),
        };
        workloads::service(
            &self.host(),
            &processes,
            unit,
            |unit| Ok(self.units[unit].clone()),
            &self.overrides,
        )
    }

    pub(crate) fn discover(&self, unit: &str) -> Discovery {
        self.try_discover(unit).expect("a discovery")
    }
}

/// The property of a service that has started before any file was written.
const STARTED: (&str, &str) = ("InactiveExitTimestamp", "1");

pub(crate) fn web_server() -> Fixture {
    let mut host = Fixture::new();
    host.install("web", "Depends: libc6, web-common (= 1)", "/usr/sbin/web");
    host.install("web-common", "Source: web", "/usr/lib/systemd/system/web.service /etc/web/ /etc/default/web /etc/ufw/ /var/lib/ /var/lib/web/ /var/log/web/");
    host.create(WWW, "/var/lib/web/body/ /var/www/uploads/");
    host.start("web.service", &[0, WWW], &[]).program = Some("/usr/sbin/web".into());
    host
}

#[test]
#[ignore = "needs root"]
fn a_service_of_a_user_takes_neither_his_home_nor_what_is_not_his() {
    let (mut host, unit) = (Fixture::new(), "user@1000/notes.service");
    let fragment = "/home/ann/.config/systemd/user/notes.service";
    host.create(0, "/var/lib/other/table");
    host.create(1000, "/home/ann/ /home/ann/letter /home/ann/count /home/ann/.local/state/db/ /home/ann/.local/share/notes/");
    host.create(1000, fragment);
    let settings = [
        ("Home", "/home/ann"),
        ("FragmentPath", fragment),
        ("WorkingDirectory", "!/home/ann"),
        ("StateDirectory", "db"),
        ("ReadWritePaths", "/var/lib/other"),
    ];
    host.start(unit, &[1000], &settings).written = paths("/home/ann/count");
    let found = host.discover(unit);
    let items = found.workload.items.iter();
    let (doubtful, certain): (Vec<_>, Vec<_>) = items.partition(|item| item.doubt.is_some());
    let [doubtful, certain] =
        [doubtful, certain].map(|items| Vec::from_iter(items.iter().map(|item| item.path.clone())));
    assert_eq!(doubtful, paths("/var/lib/other"));
    assert_eq!(
        certain,
        paths(&format!(
            "{fragment} /home/ann/.local/share/notes /home/ann/.local/state/db /home/ann/count"
        ))
    );
}

#[test]
#[ignore = "needs root"]
fn a_service_takes_what_its_packages_and_configuration_name() {
    let host = web_server();
    host.create(0, "/srv/site/index /srv/old/index /etc/ssl/private/site.key /etc/ssl/certs/ca-certificates.crt");
    host.write("/etc/web/sites-available/old", "root /srv/old;");
    host.write("/etc/web/sites-available/site", "root /srv/site; # /srv/old\nkey /etc/ssl/private/site.key;\nuse /etc/ssl/certs /etc/passwd /var/log/web /var/lib;");
    host.link(0, "/etc/web/sites-enabled/site", "../sites-available/site");
    let found = host.discover("web.service");
    assert_eq!(
        summary(&found),
        [
            "Copied /etc/default/web",
            "Copied /etc/ssl/private/site.key",
            "Copied /etc/web",
            "Copied /srv/site",
            "Moved /var/lib/web",
            "Moved /var/www"
        ]
    );
    assert_eq!(found.workload.packages, ["web", "web-common"]);
    let site = item(&found, "/srv/site");
    assert!(site.digest.is_some() && site.bytes > 0 && item(&found, "/etc/default/web").is_file);
    assert_eq!(site.seen_at, paths("/srv/site"));
    assert!(
        objects(&found, "data-copied")[3].ends_with("KiB, named in /etc/web/sites-available/site)")
    );
    assert!(objects(&found, "data-moves")[1].ends_with("the home of www-data)"));
    let wanted = ["web".into(), "we".into()];
    assert_eq!(
        Status::load(&host.host())
            .expect("a status")
            .missing(&wanted),
        ["we"]
    );
}

#[test]
#[ignore = "needs root"]
fn what_two_services_claim_is_in_doubt_until_a_flag_settles_it() {
    let mut host = web_server();
    host.start("fpm.service", &[0, WWW], &[]);
    let found = host.discover("web.service");
    assert_eq!(
        summary(&found)[2..],
        ["Moved /var/lib/web", "Moved /var/www?"]
    );
    let doubt =
        "fpm.service stays, and uses it too; add --copy-dir /var/www or --leave-dir /var/www";
    assert_eq!(item(&found, "/var/www").doubt.as_deref(), Some(doubt));
    assert!(item(&found, "/var/www").digest.is_some());
    assert_eq!(
        Vec::from_iter(found.sharers.into_iter().map(|(_, path)| path)),
        paths("/var/www")
    );
    assert_eq!(summary(&host.discover("fpm.service")), ["Moved /var/www?"]);
    host.overrides.added = paths("/var/www/");
    assert_eq!(summary(&host.discover("fpm.service")), ["Moved /var/www"]);
    host.overrides = Overrides {
        added: paths("/var/www/uploads"),
        excluded: paths("/var/www /var/lib/web/body"),
        ..Overrides::default()
    };
    let found = host.discover("web.service");
    assert_eq!(
        summary(&found)[2..],
        ["Moved /var/lib/web", "Moved /var/www/uploads"]
    );
    assert_eq!(item(&found, "/var/lib/web").excluded, paths("body"));
}

#[test]
#[ignore = "needs root"]
fn homes_and_the_directories_of_staying_processes_are_in_doubt() {
    let mut host = web_server();
    host.create(1000, "/home/ann/");
    host.write("/etc/web/web.conf", "root /home/$user/public;");
    let other = host.start("other.service", &[0], &[]);
    other.written = paths("/var/lib/web/body/1");
    other.cwd = Some("/var/www".into());
    assert_eq!(
        summary(&host.discover("web.service"))[2..],
        ["Copied /home?", "Moved /var/lib/web?", "Moved /var/www?"]
    );
}

#[test]
#[ignore = "needs root"]
fn instances_take_only_their_own_data() {
    let mut host = Fixture::new();
    let template = "/usr/lib/systemd/system/database@.service";
    host.install(
        "database",
        "",
        &format!("{template} /etc/database/ /var/lib/database/"),
    );
    host.create(DB, "/var/lib/database/ /var/log/database/ /srv/space/");
    host.create(0, "/srv/secret/");
    for name in ["main", "test"] {
        let data = format!("/var/lib/database/17/{name}/");
        host.create(DB, &data);
        host.write(
            &format!("/etc/database/17/{name}/db.conf"),
            &format!("data = '{data}'"),
        );
        host.link(
            DB,
            &format!("/etc/database/17/{name}/log"),
            "/var/log/database",
        );
        host.start(
            &format!("database@17-{name}.service"),
            &[DB],
            &[("FragmentPath", template)],
        );
    }
    host.link(DB, "/var/lib/database/17/main/tablespace", "/srv/space");
    host.link(DB, "/var/lib/database/17/main/planted", "/srv/secret");
    assert_eq!(
        summary(&host.discover("database@17-main.service")),
        [
            "Copied /etc/database/17/main",
            "Moved /srv/space",
            "Moved /var/lib/database/17/main"
        ]
    );
    assert_eq!(
        summary(&host.discover("database@17-test.service")),
        [
            "Copied /etc/database/17/test",
            "Moved /var/lib/database/17/test"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn an_unpackaged_service_takes_its_unit_and_program_without_dpkg() {
    let mut host = Fixture::new();
    let unit = "/etc/systemd/system/app.service";
    let drop_ins = format!("{unit}.d/limits.conf {unit}.d/50-pmig.conf");
    host.create(
        0,
        &format!(
            "{unit} {drop_ins} /opt/app/bin/app /etc/secrets.env /tmp/app/scratch /data/queue/1"
        ),
    );
    host.create(61234, "/var/lib/private/app/");
    host.link(0, "/var/lib/app", "private/app");
    let settings = [
        ("FragmentPath", unit),
        ("DropInPaths", &drop_ins),
        ("StateDirectory", "app"),
        ("EnvironmentFiles", r#"("/etc/secrets.env", true)"#),
    ];
    let process = host.start("app.service", &[61234], &settings);
    process.program = Some("/opt/app/bin/app".into());
    process.written = paths("/tmp/app/scratch /data/queue/1");
    assert_eq!(
        summary(&host.discover("app.service")),
        [
            "Moved /data/queue",
            "Copied /etc/secrets.env",
            "Copied /etc/systemd/system/app.service",
            "Copied /etc/systemd/system/app.service.d/limits.conf",
            "Copied /opt/app",
            "Copied /var/lib/app",
            "Moved /var/lib/private/app"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn a_local_mount_is_its_own_item_and_a_network_mount_stays() {
    let mut host = web_server();
    host.create(WWW, "/var/www/disk/ /var/www/nfs/ /var/www/.pmig-old/");
    host.mounts.extend([
        mount("8:2", "/", "/var/www/disk", "xfs"),
        mount("0:50", "/", "/var/www/nfs", "nfs4"),
    ]);
    let found = host.discover("web.service");
    assert_eq!(
        summary(&found)[3..],
        ["Moved /var/www", "Moved /var/www/disk"]
    );
    assert_eq!(
        item(&found, "/var/www").excluded,
        paths(".pmig-old disk nfs")
    );
}

#[test]
#[ignore = "needs root"]
fn impossible_paths_are_refused_by_name() {
    let mut host = web_server();
    fs::create_dir(host.root.path().join(path_of(b"caf\xe9"))).expect("a directory");
    host.overrides.added = paths("relative /missing /var/lib /var/log/web");
    host.overrides.added.push(path_of(b"/caf\xe9").into());
    let found = host.discover("web.service");
    assert_eq!(
        objects(&found, "copy-dir-refused"),
        [
            "relative: the path is not absolute",
            "/missing: no such directory or regular file is on a local file system",
            "/var/lib: it holds the files of other programs too",
            "/var/log/web: it belongs to this host's operating system, identity or logs"
        ]
    );
    assert_eq!(
        objects(&found, "data-immovable"),
        ["/caf\u{fffd} (its name is not UTF-8)"]
    );
}

#[test]
#[ignore = "needs root"]
fn declarations_add_data_and_unreadable_facts_are_errors() {
    let mut host = Fixture::new();
    let file = "/etc/pmig/services.d/mta.toml";
    host.start("mta.service", &[0], &[]);
    host.create(0, "/var/mail/");
    host.write(
        file,
        "[[service]]\nunits = ['mta.service']\ndata = ['/var/mail']",
    );
    assert_eq!(summary(&host.discover("mta.service")), ["Copied /var/mail"]);
    host.create(1000, "/var/mail/ann");
    assert_eq!(summary(&host.discover("mta.service")), ["Moved /var/mail"]);
    let error = || {
        host.try_discover("mta.service")
            .expect_err("no answer")
            .to_string()
    };
    host.write(file, "[[service]]\nunit = 1");
    assert!(error().starts_with(file));
    host.create(0, "/var/lib/dpkg/status/");
    assert!(error().starts_with("/var/lib/dpkg/status"));
}

#[test]
#[ignore = "needs root"]
fn a_container_takes_its_bind_mounts_but_not_the_hosts_files() {
    let host = Fixture::new();
    let binds = "/srv/app/ /srv/app/cache/ /srv/both/ /etc/localtime /run/app/ /var/log/app/";
    let volume = "/var/lib/docker/volumes/v/";
    host.create(0, &format!("{binds} {volume} /srv/app.conf"));
    let bind = |root, point| mount("8:1", root, point, "ext4");
    let processes = Processes {
        views: vec![Some(Mounts(vec![
            bind("/srv/app", "/app"),
            bind("/srv/app/cache", "/cache"),
        ]))],
        containers: vec![(
            7,
            Mounts(vec![bind("/srv/both", "/data"), bind("/", "/host")]),
        )],
        ..Processes::default()
    };
    let mut candidates: Vec<_> = binds
        .split(' ')
        .map(|path| candidate(path, Treatment::Moved))
        .collect();
    candidates.extend([
        candidate(volume, Treatment::Managed),
        candidate("/srv/app.conf", Treatment::Copied),
    ]);
    let found = workloads::container(&host.host(), &processes, "web", candidates, &host.overrides)
        .expect("a discovery");
    assert_eq!(
        summary(&found),
        [
            "Moved /srv/app",
            "Copied /srv/app.conf",
            "Moved /srv/both?",
            "Managed /var/lib/docker/volumes/v"
        ]
    );
    assert_eq!(item(&found, "/srv/app").seen_at, paths("/app /cache"));
}

#[test]
fn a_live_writer_that_stays_is_found_and_a_reader_is_not() {
    let directory = TempDir::new().expect("a directory");
    let file = directory.path().join("file");
    let spawn = |stdout: io::Result<fs::File>| {
        Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(stdout.expect("a file"))
            .spawn()
            .expect("a child")
    };
    let (mut writer, mut reader) = (spawn(fs::File::create(&file)), spawn(fs::File::open(&file)));
    let doubt = |pid| {
        let candidates = vec![candidate(directory.path(), Treatment::Moved)];
        let found = crate::of_container("web", &[pid], candidates, &Overrides::default());
        found.expect("a discovery").workload.items.remove(0).doubt
    };
    let (of_reader, of_writer) = (doubt(reader.id()), doubt(writer.id()));
    writer.wait().expect("it ends");
    reader.wait().expect("it ends");
    assert!(of_reader
        .expect("a doubt")
        .contains(&format!("(PID {}) stays, and writes", writer.id())));
    assert_eq!(of_writer, None);
}

#[test]
fn paths_are_found_in_any_syntax() {
    for (text, expected) in [
        ("alias_maps = hash:/etc/aliases", &["/etc/aliases"][..]),
        ("<Directory /var/www/>", &["/var/www"]),
        ("path = /srv/my share", &["/srv/my", "/srv/my share"]),
        ("-/var/lib/a +/var/lib/b", &["/var/lib/a", "/var/lib/b"]),
        ("url: sqlite:///srv/a.db", &["/srv/a.db"]),
        ("mail = /srv/mail/u%n/box", &["/srv/mail"]),
        (
            "pass http://host/srv; type text/html; # /srv/a\n// /srv/b",
            &[],
        ),
    ] {
        assert_eq!(
            paths_in(text),
            expected.iter().map(PathBuf::from).collect(),
            "{text}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_directory_that_only_its_group_may_write_is_its_own() {
    let mut host = Fixture::new();
    host.start("dns.service", &[104], &[]);
    host.create(104, "/var/lib/zones/");
    let zones = host.place("/var/lib/zones");
    lchown(&zones, Some(0), None).expect("an owner");
    fs::set_permissions(&zones, fs::Permissions::from_mode(0o775)).expect("a mode");
    assert_eq!(
        summary(&host.discover("dns.service")),
        ["Moved /var/lib/zones"]
    );
}

#[test]
#[ignore = "needs root"]
fn a_destination_needs_the_remote_file_systems_that_hold_data() {
    let mut host = web_server();
    for (point, kind) in [
        ("/mnt/linked", "cifs"),
        ("/mnt/named", "fuse.sshfs"),
        ("/mnt/unused", "nfs4"),
        ("/var/www/nfs", "nfs4"),
        ("/var/www/proc", "proc"),
    ] {
        host.create(0, &format!("{point}/"));
        host.mounts.push(mount(point, "/", point, kind));
    }
    host.write("/etc/web/web.conf", "root /mnt/named/site;");
    host.link(0, "/var/www/link", "/mnt/linked/files");
    let needed = host.discover("web.service").workload.remote_mounts;
    assert_eq!(needed, paths("/mnt/linked /mnt/named /var/www/nfs"));
    host.overrides.excluded = paths("/mnt/named /var/www/nfs");
    assert_eq!(
        host.discover("web.service").workload.remote_mounts,
        paths("/mnt/linked")
    );
    host.mounts.retain(|mount| mount.kind != "fuse.sshfs");
    let missing = crate::remote::missing(&host.host(), &needed).expect("an answer");
    assert!(
        matches!(&missing[..], [found] if found.refuses() && found.object.starts_with("/mnt/named ("))
    );
}

#[test]
#[ignore = "needs root"]
fn the_accounts_of_sessions_bring_their_homes() {
    let mut host = Fixture::new();
    host.write(
        "/etc/passwd",
        &format!("{PASSWD}ftp:x:110:110::/srv/ftp:\nguest:x:111:111::/srv/guest:\n"),
    );
    host.install(
        "ftpd",
        "",
        "/usr/lib/systemd/system/ftpd.service /etc/ftpd.conf",
    );
    host.write(
        "/var/lib/dpkg/info/ftpd.postinst",
        "U=\"${RET:-ftp}\"\nD=\"${RET:-/srv/ftp}\"\nadduser --home $D $U\n",
    );
    host.write("/etc/ftpd.conf", "guest_username=guest\n# user=db");
    host.create(
        0,
        "/srv/ftp/file /srv/guest/file /var/lib/database/file /home/ann/file /var/mail/ann",
    );
    host.start("ftpd.service", &[0], &[]);
    assert_eq!(
        summary(&host.discover("ftpd.service"))[1..],
        ["Moved /srv/ftp", "Moved /srv/guest?"]
    );
    host.install(
        "ftpd",
        "",
        "/usr/lib/systemd/system/ftpd.service /etc/pam.d/ftpd",
    );
    host.write("/etc/ftpd.conf", "");
    let found = host.discover("ftpd.service");
    assert_eq!(
        summary(&found)[2..],
        ["Moved /home/ann?", "Moved /srv/ftp", "Moved /var/mail?"]
    );
    assert!(item(&found, "/home/ann").digest.is_some());
}

#[test]
#[ignore = "needs root"]
fn relative_paths_and_those_in_scripts_are_found() {
    let mut host = Fixture::new();
    host.create(
        0,
        "/srv/app/store/1 /srv/app/unused/1 /srv/queue/1 /srv/spool/1 /srv/argument/1 /data/1",
    );
    host.write(
        "/usr/local/bin/start.sh",
        ". /usr/local/bin/start.sh\napp -c /srv/app/app.conf /srv/spool",
    );
    host.write(
        "/srv/app/app.conf",
        "dir = store # unused\nqueue ../queue 5\nkind data",
    );
    let command = r#"("/bin/sh", ["sh", "/usr/local/bin/start.sh", "--dir=srv/argument"], false)"#;
    host.start("app.service", &[0], &[("ExecStart", command)])
        .cwd = Some("/".into());
    assert_eq!(
        summary(&host.discover("app.service")),
        [
            "Copied /srv/app/app.conf",
            "Moved /srv/app/store",
            "Moved /srv/argument",
            "Moved /srv/queue",
            "Moved /srv/spool",
            "Copied /usr/local/bin/start.sh"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn a_shared_account_does_not_bring_the_directory_of_another_daemon() {
    let host = web_server();
    host.install(
        "light",
        "",
        "/usr/lib/systemd/system/light.service /var/cache/light/",
    );
    host.install("wiki", "", "/var/lib/wiki/");
    host.create(
        WWW,
        "/var/cache/light/ /var/cache/light/page /var/lib/wiki/",
    );
    assert_eq!(
        summary(&host.discover("web.service"))[2..],
        [
            "Moved /var/lib/web",
            "Moved /var/lib/wiki?",
            "Moved /var/www"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn files_of_its_account_that_nothing_names_are_in_doubt() {
    let mut host = web_server();
    let uploads = "/srv/sites/a/b/uploads";
    host.install("wiki", "", "/var/lib/wiki/ /var/lib/wiki/skin");
    host.create(
        WWW,
        &format!("{uploads}/ {uploads}/2027/photo /var/lib/wiki/pages/1"),
    );
    host.create(0, "/data/queue/1 /srv/empty/");
    let found = host.discover("web.service");
    assert_eq!(summary(&found)[2], format!("Copied {uploads}?"));
    assert!(item(&found, uploads).digest.is_some());
    assert!(item(&found, "/var/lib/wiki/pages").doubt.is_some());

    host.overrides.added = paths(&format!("{uploads} /var/lib/wiki"));
    let mut group = [Some(found), Some(host.discover("web.service"))];
    crate::reconcile_group(&mut group);
    let [first, second] = group.map(|member| member.expect("a member"));
    assert_eq!(
        summary(&first)[2..],
        ["Moved /var/lib/web", "Moved /var/www"]
    );
    assert!(objects(&first, "data-unclaimed").is_empty());
    assert_eq!(summary(&second)[2], format!("Moved {uploads}"));

    host.overrides.excluded = std::mem::take(&mut host.overrides.added);
    assert_eq!(summary(&host.discover("web.service")), summary(&first));
    host.start("root.service", &[0], &[]);
    assert_eq!(summary(&host.discover("root.service")), [""; 0]);
    let unclaimed = crate::unclaimed::of_host(&host.host(), &|path| path == Path::new(uploads));
    assert_eq!(unclaimed.expect("a list"), paths("/data /var/lib/wiki"));

    host.create(
        0,
        "/opt/a.db /srv/b.db /var/lib/c.db /swapfile /var/.updated /var/lib/shells.state",
    );
    let unclaimed = crate::unclaimed::of_host(&host.host(), &|path| path == Path::new(uploads));
    assert_eq!(
        unclaimed.expect("a list"),
        paths("/data /opt/a.db /srv/b.db /var/lib/c.db /var/lib/wiki")
    );
}

#[test]
#[ignore = "needs root"]
fn what_only_a_service_can_have_written_in_another_package_is_in_doubt() {
    let mut host = Fixture::new();
    host.install("wiki", "", "/var/lib/wiki/ /var/lib/wiki/pages/");
    host.create(WWW, "/var/lib/wiki/pages/1");
    host.start("plain.service", &[WWW], &[]);
    let found = host.discover("plain.service");
    assert_eq!(summary(&found), ["Copied /var/lib/wiki/pages?"]);
    host.start("other.service", &[WWW], &[]);
    assert_eq!(summary(&host.discover("plain.service")), [""; 0]);
    // Code of its own may have written it since.
    host.start("own.service", &[WWW], &[STARTED]).program = Some("/usr/local/bin/own".into());
    assert!(item(&host.discover("own.service"), "/var/lib/wiki/pages")
        .doubt
        .is_some());
}

#[test]
#[ignore = "needs root"]
fn files_of_root_are_in_doubt_if_a_service_may_have_written_them() {
    let mut host = Fixture::new();
    host.install("tool", "", "/var/lib/tool/ /var/lib/tool/shipped");
    host.create(
        0,
        "/queue /root/.bashrc /root/.super/state /var/lib/tool/state /data/spool/1 /data/other/1",
    );
    host.create(DB, "/srv/closed/file /srv/open/file");
    host.write("/usr/bin/own", "\0/data/spool\0/root\0");
    host.start("plain.service", &[WWW], &[STARTED]);
    assert_eq!(summary(&host.discover("plain.service")), [""; 0]);
    let doubted = |host: &Fixture| {
        let found = host.discover("super.service");
        Vec::from_iter(
            summary(&found)
                .into_iter()
                .filter(|line| line.ends_with('?')),
        )
    };
    host.start("super.service", &[0], &[]).program = Some("/usr/bin/own".into());
    assert_eq!(doubted(&host), ["Copied /root/.super?"]);
    host.start("super.service", &[0], &[STARTED]);
    assert_eq!(
        doubted(&host),
        ["Copied /data/spool?", "Copied /root/.super?"]
    );
    // Once it has written anything, so is what nobody else accounts for.
    host.start("super.service", &[0], &[STARTED]).has_written = true;
    host.create(0, "/var/lib/named/1 /srv/held/1");
    host.start("named.service", &[0], &[]).written = vec!["/srv/held/1".into()];
    assert_eq!(
        doubted(&host),
        [
            "Copied /data/other?",
            "Copied /data/spool?",
            "Copied /queue?",
            "Copied /root/.super?"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn own_code_may_have_used_a_home_a_web_root_and_files_of_an_earlier_run() {
    let mut host = Fixture::new();
    host.install("web", "", "/var/www/ /var/www/html/ /var/lib/logrotate/");
    host.create(
        0,
        "/root/out/1 /root/.bash_history /var/www/html/1 /var/lib/logrotate/status /data/idle/1",
    );
    let file = fs::File::open(host.place("/data/idle/1"));
    file.and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
        .expect("a time");
    let started = [(STARTED.0, "100000000")];
    host.start("packaged.service", &[0], &started).has_written = true;
    let found = host.discover("packaged.service");
    assert_eq!(summary(&found), [""; 0]);
    assert_eq!(objects(&found, "data-unclaimed"), [""; 0]);
    let own = host.start("own.service", &[0], &started);
    (own.program, own.has_written) = (Some("/usr/bin/own".into()), true);
    let found = host.discover("own.service");
    assert_eq!(summary(&found), ["Copied /root/out?"]);
    assert_eq!(compared(&found), ["/data", "/var/www"]);
}

#[test]
#[ignore = "needs root"]
fn the_names_of_logins_plumbing_and_archives_clear_nothing_elsewhere() {
    let mut host = Fixture::new();
    host.create(
        0,
        "/srv/site/.cache/index /var/opt/cloud/state /opt/model.tar.gz",
    );
    let file = fs::File::open(host.place("/opt/model.tar.gz"));
    file.and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
        .expect("a time");
    let own = host.start("own.service", &[0], &[(STARTED.0, "100000000")]);
    (own.program, own.has_written) = (Some("/usr/bin/own".into()), true);
    let found = host.discover("own.service");
    assert_eq!(
        summary(&found),
        ["Copied /srv/site/.cache?", "Copied /var/opt/cloud?"]
    );
    assert_eq!(compared(&found), ["/opt/model.tar.gz"]);
}

#[test]
#[ignore = "needs root"]
fn the_files_of_its_user_are_compared_for_own_code() {
    let mut host = Fixture::new();
    host.create(0, "/root/.psql_history /root/.ssh/authorized_keys");
    host.start("packaged.service", &[0], &[]);
    host.start("own.service", &[0], &[]).program = Some("/usr/bin/own".into());
    assert_eq!(compared(&host.discover("own.service")), [""; 0]);
    // It has used none of them since its start.
    host.install("tool", "", "/var/lib/tool/");
    host.create(
        0,
        "/root/.ssh/id /srv/monthly/a/1 /srv/monthly/b/1 /var/lib/tool/state",
    );
    let all = ["/root/.ssh/id", "/srv/monthly", "/var/lib/tool"];
    let found = host.discover("own.service");
    assert_eq!(compared(&found), all);
    assert_eq!(objects(&found, "data-unclaimed"), [""; 0]);
    assert_eq!(found.references.uncompared().len(), all.len());
    assert_eq!(compared(&host.discover("packaged.service")), [""; 0]);
    host.overrides.claimed_by_group = paths("/srv/monthly/a /srv/monthly/b");
    assert_eq!(compared(&host.discover("own.service")), [all[0], all[2]]);
    // They are older than its visit.
    host.overrides = Overrides {
        visits_since: Some(i64::MAX),
        ..Overrides::default()
    };
    assert_eq!(compared(&host.discover("own.service")), [""; 0]);
    host.overrides.visits_since = None;
    host.overrides.added = paths("/srv/monthly /root/.ssh");
    host.overrides.excluded = paths("/var/lib/tool");
    assert_eq!(compared(&host.discover("own.service")), [""; 0]);

    let large = fs::File::create(host.place("/srv/large"));
    large
        .and_then(|file| file.set_len(1 << 30))
        .expect("a file");
    assert_eq!(
        objects(&host.discover("own.service"), "data-unclaimed"),
        ["/srv/large (not compared with a destination)"]
    );
}

#[test]
#[ignore = "needs root"]
fn files_of_other_users_are_compared_even_before_they_are_used() {
    let mut host = Fixture::new();
    host.install("db", "", "/var/lib/db/");
    let all = "/srv/assets/1 /srv/closed/1 /srv/old.tar /srv/secret/1 /home/ann/1 /var/lib/db/1 /var/lib/tables/1";
    host.create(DB, all);
    let closed = fs::Permissions::from_mode(0o600);
    for path in ["/srv/secret/1", "/srv/closed"] {
        fs::set_permissions(host.place(path), closed.clone()).expect("a mode");
    }
    host.start("own.service", &[WWW], &[STARTED]).program = Some("/usr/bin/own".into());
    host.create(DB, "/srv/of-group/1");
    fs::set_permissions(
        host.place("/srv/of-group/1"),
        fs::Permissions::from_mode(0o660),
    )
    .expect("a mode");
    host.create(0, "/var/lib/db/of-the-system");
    let open = [
        "/home/ann",
        "/srv/assets",
        "/srv/old.tar",
        "/var/lib/db",
        "/var/lib/tables",
    ];
    let found = host.discover("own.service");
    assert_eq!(compared(&found), open);
    assert_eq!(found.references.files.len(), open.len());
    let member = host.start("member.service", &[WWW], &[STARTED]);
    (member.program, member.gids) = (Some("/usr/bin/own".into()), vec![WWW, DB]);
    assert!(compared(&host.discover("member.service")).contains(&"/srv/of-group"));
}

#[test]
#[ignore = "needs root"]
fn the_own_code_of_root_may_compute_the_path_of_any_data() {
    let mut host = web_server();
    host.install("db", "", "/var/lib/db/");
    host.create(DB, "/var/lib/db/1 /var/spool/old/1 /srv/old.tar");
    host.create(WWW, "/var/lib/web/1");
    host.create(1000, "/home/ann/1");
    fs::set_permissions(host.place("/home/ann"), fs::Permissions::from_mode(0o700))
        .expect("a mode");
    host.start("db.service", &[DB], &[]).written = vec!["/var/lib/db/1".into()];
    host.write("/usr/bin/own", "\0");
    let all = [
        "/home/ann",
        "/srv/old.tar",
        "/var/lib/db",
        "/var/lib/web",
        "/var/spool/old",
    ];
    // A worker leaves root's rights to its parent.
    for (unit, uids) in [("own.service", &[0][..]), ("hub.service", &[1001, 0])] {
        host.start(unit, uids, &[]).program = Some("/usr/bin/own".into());
        let found = host.discover(unit);
        assert_eq!(
            compared(&found)
                .into_iter()
                .filter(|path| *path != "/var/www")
                .collect::<Vec<_>>(),
            all
        );
    }
    let unused = "[[service]]\nunits = ['*']\nunused = ['/home', '/var']";
    host.write("/etc/pmig/services.d/unused.toml", unused);
    assert_eq!(compared(&host.discover("own.service")), ["/srv/old.tar"]);
    assert!(summary(&host.discover("web.service")).contains(&"Moved /var/lib/web".into()));
}

#[test]
#[ignore = "needs root"]
fn an_application_server_of_a_package_moves_beside_other_daemons() {
    let mut host = Fixture::new();
    host.install("apache2-bin", "", "/usr/sbin/apache2");
    host.install("apache2-utils", "", "/usr/bin/rotatelogs /usr/bin/php8.4");
    host.install("restic", "", "/usr/bin/restic");
    host.create(
        DB,
        "/var/lib/private/app/1 /var/lib/ntpsec/ /var/lib/ntpsec/drift /var/lib/db/1",
    );
    for closed in ["/var/lib/private", "/var/lib/db"] {
        fs::set_permissions(host.place(closed), fs::Permissions::from_mode(0o700)).expect("a mode");
    }
    let start = |host: &mut Fixture, pid, uid, program: &str| {
        let process = host.start("apache2.service", &[uid], &[("MainPID", "7")]);
        (process.pid, process.program) = (pid, Some(program.into()));
    };
    start(&mut host, 7, 0, "/usr/sbin/apache2");
    start(&mut host, 8, WWW, "/usr/sbin/apache2");
    start(&mut host, 9, 0, "/usr/bin/rotatelogs");
    assert_eq!(compared(&host.discover("apache2.service")), [""; 0]);
    // A worker, an interpreter or another package's tool that runs as root may open anything.
    for program in ["/usr/sbin/apache2", "/usr/bin/php8.4", "/usr/bin/restic"] {
        start(&mut host, 10, 0, program);
        assert_eq!(
            compared(&host.discover("apache2.service")),
            ["/var/lib/db", "/var/lib/private/app"]
        );
        host.running.pop();
    }
}

#[test]
#[ignore = "needs root"]
fn read_only_disks_and_backups_are_compared_for_own_code() {
    let mut host = Fixture::new();
    host.create(
        0,
        "/mnt/models/1 /var/backups/shop/1 /var/backups/dpkg.status.0",
    );
    host.mounts.push(MountInfo {
        options: vec!["ro".into()],
        ..mount("8:17", "/", "/mnt/models", "ext4")
    });
    host.start("plain.service", &[DB], &[]);
    host.start("own.service", &[WWW], &[]).program = Some("/usr/local/bin/own".into());
    assert_eq!(compared(&host.discover("plain.service")), [""; 0]);
    assert_eq!(
        compared(&host.discover("own.service")),
        ["/mnt/models", "/var/backups/shop"]
    );
}

#[test]
#[ignore = "needs root"]
fn what_root_keeps_for_a_package_is_compared_for_code_that_names_it() {
    let mut host = Fixture::new();
    host.install("db", "", "/var/lib/db/");
    host.install("geo", "", "/var/lib/geo/");
    host.create(0, "/var/lib/db/1 /var/lib/geo/1");
    host.write("/usr/bin/own", "\0/var/lib/geo/%s\0");
    host.start("own.service", &[WWW], &[]).program = Some("/usr/bin/own".into());
    assert_eq!(compared(&host.discover("own.service")), ["/var/lib/geo"]);
    host.write("/usr/local/bin/backup.sh", "tar cf - /var/lib/$1");
    let command = r#"("/bin/sh", ["sh", "/usr/local/bin/backup.sh"], false)"#;
    host.start("backup.service", &[1001], &[("ExecStart", command)]);
    assert_eq!(
        compared(&host.discover("backup.service")),
        ["/var/lib/db", "/var/lib/geo"]
    );
}

/// After random changes, the search that follows them agrees with a new survey.
#[test]
#[ignore = "needs root"]
fn late_writes_are_found_as_a_new_survey_would() {
    const ACTS: [&str; 12] = [
        "echo new >srv/new",
        "mkdir -p data/a/b && echo new >data/a/b/new",
        "echo more >>srv/old/1",
        ": >srv/old/1",
        "rm -rf srv/old",
        "mv var/lib/own/spool srv/done",
        "ln var/lib/own/db srv/old/link",
        "echo new >srv/temporary && rm srv/temporary",
        "echo more >>var/lib/own/db",
        "echo line >>var/log/own.log",
        "echo line >>root/.bash_history",
        "cd var/lib/own && seq 17000 | xargs touch",
    ];
    for seed in 0..48 {
        let mut host = Fixture::new();
        host.create(
            0,
            "/srv/old/1 /var/lib/own/db /var/lib/own/spool/1 /var/log/ /root/",
        );
        let past = fs::FileTimes::new()
            .set_modified(std::time::UNIX_EPOCH)
            .set_accessed(std::time::UNIX_EPOCH);
        let file = fs::File::open(host.place("/srv/old/1"));
        file.and_then(|file| file.set_times(past)).expect("a time");
        let own = host.start("own.service", &[0], &[(STARTED.0, "100000000")]);
        (own.program, own.has_written) = (Some("/usr/bin/own".into()), true);
        (host.overrides.added, host.overrides.watches) = (paths("/var/lib/own"), true);
        let first = host.discover("own.service");
        let late = first.late_writes.as_ref().expect("a watch");
        let find = || late.find_in(&host.host(), || Ok(host.running.clone()));
        let state = |found: &Discovery| (summary(found), found.references.files.clone());
        // Each act comes first four times, but that which overflows the queue only once.
        let later = (0..seed / ACTS.len()).map(|step| (seed * 7 + step * 5) % (ACTS.len() - 1));
        let first_act = Some(seed % ACTS.len()).filter(|act| *act == seed || *act < ACTS.len() - 1);
        for act in first_act.into_iter().chain(later).map(|act| ACTS[act]) {
            let mut shell = Command::new("sh");
            shell.args(["-c", act]).current_dir(host.root.path());
            shell.stderr(Stdio::null()).status().expect("a shell");
            let differs = state(&host.discover("own.service")) != state(&first);
            for _ in 0..2 {
                let found = find().expect("a search");
                assert_eq!(!found.is_empty(), differs, "{seed}: {act}: {found:?}");
            }
        }
    }
}

#[test]
#[ignore = "needs root"]
fn files_of_a_service_in_etc_and_usr_are_in_doubt() {
    let mut host = Fixture::new();
    let shipped = "/usr/share/blog/ /usr/share/blog/index /usr/lib/super/ /usr/lib/super/helper";
    host.install("blog", "", shipped);
    host.create(0, "/etc/other/conf /usr/lib/super/__pycache__/a.pyc");
    host.create(WWW, "/etc/keys/ /etc/keys/1 /usr/share/blog/uploads/1");
    host.create(WWW, "/usr/lib/wiki/pages/ /usr/lib/wiki/pages/1");
    host.create(DB, "/usr/local/db/1");
    host.start("plain.service", &[WWW], &[]);
    host.start("super.service", &[0], &[STARTED]);
    let found = host.discover("plain.service");
    assert_eq!(
        summary(&found),
        [
            "Copied /etc/keys?",
            "Copied /usr/lib/wiki/pages?",
            "Copied /usr/share/blog/uploads?"
        ]
    );
    assert_eq!(summary(&host.discover("super.service")), [""; 0]);
    host.create(0, "/usr/lib/super/state");
    assert_eq!(
        summary(&host.discover("super.service")),
        ["Copied /usr/lib/super?"]
    );

    host.overrides.added = paths("/usr/lib/wiki/pages /usr/share/blog/uploads");
    host.overrides.excluded = paths("/etc/keys");
    let found = host.discover("plain.service");
    assert_eq!(
        summary(&found),
        ["Moved /usr/lib/wiki/pages", "Moved /usr/share/blog/uploads"]
    );
    assert!(objects(&found, "data-unclaimed").is_empty());
}

#[test]
#[ignore = "needs root"]
fn a_reserved_name_within_data_is_noted() {
    let host = web_server();
    host.create(WWW, "/var/lib/web/.pmig-job /var/lib/web/.pmig-set-aside/");
    assert_eq!(
        objects(&host.discover("web.service"), "file-not-copied"),
        ["/var/lib/web/.pmig-job (names that begin with .pmig- are reserved)"]
    );
}

#[test]
#[ignore = "needs root"]
fn scratch_files_and_markers_are_in_doubt_if_the_service_has_written_and_closed_them() {
    let mut host = Fixture::new();
    host.create(0, "/tmp/ /tmp/other /var/tmp/ /var/tmp/systemd-private-1/");
    host.create(WWW, "/var/tmp/queue/1 /var/tmp/systemd-private-1/moves");
    host.create(WWW, "/opt/tool/marker");
    fs::write(host.place("/opt/tool/marker"), "").expect("emptied");
    host.start("plain.service", &[WWW], &[]);
    assert_eq!(summary(&host.discover("plain.service")), [""; 0]);
    host.create(WWW, "/tmp/closed /tmp/open");
    host.start("plain.service", &[WWW], &[STARTED]).written = vec!["/tmp/open".into()];
    assert_eq!(
        summary(&host.discover("plain.service")),
        [
            "Copied /opt/tool?",
            "Copied /tmp/closed?",
            "Copied /var/tmp/queue?"
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn a_package_keeps_its_part_of_a_shared_directory() {
    let mut host = Fixture::new();
    host.install("cron", "", "/var/spool/cron/ /var/spool/cron/crontabs/");
    host.install(
        "at",
        "",
        "/usr/lib/systemd/system/atd.service /var/spool/cron/ /var/spool/cron/atspool/",
    );
    host.start("atd.service", &[0], &[]);
    assert_eq!(
        summary(&host.discover("atd.service")),
        ["Moved /var/spool/cron/atspool"]
    );
}

#[test]
#[ignore = "needs root"]
fn unpackaged_configuration_is_found_by_its_name_or_by_a_condition() {
    let condition = r#"("ConditionPathExists", false, false, "/etc/modules.list", 1)"#;
    for (file, conditions) in [("/etc/rsyncd.conf", ""), ("/etc/modules.list", condition)] {
        let mut host = Fixture::new();
        host.install("rsync", "", "/usr/lib/systemd/system/rsync.service");
        host.create(65534, "/srv/upload/");
        host.write(file, "path = /srv/upload");
        host.start("rsync.service", &[0], &[("Conditions", conditions)]);
        assert_eq!(
            summary(&host.discover("rsync.service")),
            [&format!("Copied {file}"), "Moved /srv/upload"]
        );
    }
}

#[test]
#[ignore = "needs root"]
fn logs_are_found_even_if_they_are_not_open() {
    let mut fixture = Fixture::new();
    fixture.install("other", "", "/var/log/other/");
    fixture.create(
        0,
        "/var/log/auth.log /var/log/named/ /var/log/open.log /var/log/unrelated.log",
    );
    fixture.create(
        WWW,
        "/var/log/shop/ /var/log/shop/app.log /var/log/other/access.log",
    );
    fixture.create(WWW, "/var/log/fixed/app.log /var/log/fixed/app.log.1");
    let command = "/usr/bin/shop --errors /var/log/named/errors --watch /var/log/auth.log";
    fixture
        .start("shop.service", &[WWW], &[("ExecStart", command)])
        .written = paths("/var/log/open.log");
    let logs = fixture.discover("shop.service").workload.logs;
    let summary = logs
        .iter()
        .map(|log| (log.path.to_str().expect("UTF-8"), log.is_parent));
    assert_eq!(
        Vec::from_iter(summary),
        [
            ("fixed", true),
            ("named", false),
            ("shop", false),
            ("open.log", false),
            ("fixed/app.log", false)
        ]
    );
    assert!(logs[3].is_open && !logs[4].is_open);
    assert_eq!(logs[2].ids().expect("accounts"), (Some(WWW), Some(WWW)));
}

#[test]
#[ignore = "needs root"]
fn samba_is_refused_once_it_keeps_attributes_in_a_database() {
    let mut host = Fixture::new();
    host.start("smbd.service", &[0], &[]);
    let codes = |host: &Fixture| {
        Vec::from_iter(
            host.discover("smbd.service")
                .found
                .iter()
                .map(|found| found.report().code),
        )
    };
    assert_eq!(codes(&host), [""; 0]);
    host.create(0, "/var/lib/samba/xattr.tdb");
    assert_eq!(codes(&host), ["inode-keyed"]);
}

#[test]
#[ignore = "needs root"]
fn apache_is_known_to_rewrite_its_pid_file() {
    let mut host = Fixture::new();
    for (unit, expected) in [("apache2.service", true), ("nginx.service", false)] {
        host.start(unit, &[0], &[]);
        assert_eq!(host.discover(unit).workload.rewrites_pid_file, expected);
    }
}

#[test]
#[ignore = "needs root"]
fn a_tree_that_is_too_large_is_a_risk_if_own_code_can_reach_it() {
    let mut host = Fixture::new();
    let fill = |host: &Fixture, directory: &str, count: u32| {
        for path in (0..count).map(|number| format!("{directory}/{number}")) {
            host.create(0, &path);
            // So many readable ones could not be compared.
            fs::set_permissions(host.place(&path), fs::Permissions::from_mode(0o600))
                .expect("a mode");
        }
    };
    host.create(0, "/srv/a/ /srv/b/ /srv/c/");
    fill(&host, "/data", 1_500);
    host.start("plain.service", &[DB], &[]);
    host.start("own.service", &[WWW], &[]).program = Some("/usr/local/bin/own".into());
    let risks = |host: &Fixture, unit: &str| objects(&host.discover(unit), "data-unclaimed").len();
    // It exceeds only its first share.
    assert_eq!(risks(&host, "own.service"), 0);
    fill(&host, "/data/more", 1_000);
    let set_mode = |host: &Fixture, mode| {
        fs::set_permissions(host.place("/data"), fs::Permissions::from_mode(mode)).expect("a mode");
    };
    set_mode(&host, 0o700);
    assert_eq!(risks(&host, "own.service"), 0);
    set_mode(&host, 0o755);
    assert_eq!(risks(&host, "own.service"), 1);
    assert_eq!(risks(&host, "plain.service"), 0);
    host.overrides.excluded = paths("/data");
    assert_eq!(risks(&host, "own.service"), 0);
    host.overrides.excluded.clear();
    let unused = "[[service]]\nunits = ['own.service']\nunused = ['/data/more']";
    host.write("/etc/pmig/services.d/unused.toml", unused);
    assert_eq!(risks(&host, "own.service"), 0);
    // The declaration does not clear a directory of its own account.
    host.create(WWW, "/data/more/");
    assert_eq!(summary(&host.discover("own.service")), ["Moved /data/more"]);
}
