// SPDX-License-Identifier: GPL-2.0
//! Descriptions and comparisons, of hosts that are built in temporary directories.

use super::*;
use crate::dpkg::is_older;
use crate::processes::Process;
use crate::tests::web_server;
use crate::tests::Fixture;
use pmig_host::surroundings::Peer;
use pmig_host::surroundings::Server;
use pmig_host::surroundings::Usage;
use pmig_host::workload::DataItem;
use pmig_host::workload::Member;
use pmig_runtime::systemd::manager::Properties;
use std::fs;
use std::net::TcpListener;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;

const APP: &str = "app.service";

fn script(host: &Fixture, path: &str, text: &str) {
    host.write(path, &format!("#!/bin/sh\n{text}\n"));
    fs::set_permissions(host.place(path), fs::Permissions::from_mode(0o755)).expect("a mode");
}

/// Starts a unit of the administrator that runs a script.
fn application(host: &mut Fixture, text: &str) -> References {
    script(host, "/opt/app/run", text);
    let settings = [
        ("FragmentPath", "/etc/systemd/system/app.service"),
        ("ExecStart", "/opt/app/run"),
    ];
    host.start(APP, &[0], &settings);
    host.discover(APP).references
}

fn with_data(name: &str, path: &str) -> Workload {
    let item = DataItem {
        path: path.into(),
        ..DataItem::default()
    };
    Workload {
        name: name.into(),
        items: vec![item],
        ..Workload::default()
    }
}

fn messages(found: impl IntoIterator<Item = Found>, code: &str) -> Vec<String> {
    let message = |found: Found| {
        assert_eq!(found.obstacle.code, code);
        found.message
    };
    found.into_iter().map(message).collect()
}

fn outward<'a>(workload: &'a Workload, source: &'a Surroundings) -> Comparison<'a> {
    Comparison {
        workload,
        source,
        former: None,
    }
}

fn server(name: &str, lineage: Option<&str>) -> Option<Server> {
    Some(Server {
        name: name.into(),
        lineage: lineage.map(Into::into),
        ..Server::default()
    })
}

fn peer(server: Option<Server>) -> Peer {
    Peer {
        endpoint: Endpoint::Tcp(6379),
        server,
        usage: Usage::Known,
    }
}

/// Returns the peers of a workload that has the sockets of `pids`.
fn peers_of(
    (wanted, pids): (&Wanted, &[u32]),
    has_hosts_network: bool,
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Peer>> {
    on_host(|host| {
        let sockets = Sockets::read(host)?;
        let own = sockets.of(pids)?;
        let client = Client {
            wanted,
            sockets: &own,
            listeners: &own.endpoints(),
            has_hosts_network,
        };
        client.peers(host, &sockets, &[], inhabitants)
    })
}

fn jobs_of(host: &Fixture) -> io::Result<Vec<jobs::Job>> {
    jobs::all(&host.host(), |_, _| Ok(Properties::new()))
}

/// Returns the objects of the refusals for the jobs of both hosts, each after its code.
fn job_refusals(source: &Fixture, destination: &Fixture, is_home: bool) -> io::Result<Vec<String>> {
    let (workload, former) = (
        with_data("db.service", "/var/lib/db"),
        Surroundings::default(),
    );
    let source = Surroundings {
        jobs: jobs::using(&source.host(), &jobs_of(source)?, &workload)?,
        ..Surroundings::default()
    };
    let comparison = Comparison {
        former: is_home.then_some(&former),
        ..outward(&workload, &source)
    };
    let found = jobs::compare(&destination.host(), comparison, &jobs_of(destination)?)?;
    let line = |found: &Found| format!("{} {}", found.obstacle.code, found.object);
    Ok(found.iter().map(line).collect())
}

#[test]
#[ignore = "needs root"]
fn a_port_that_a_script_names_on_localhost_is_a_peer() -> io::Result<()> {
    let (listener, other) = (
        TcpListener::bind("127.0.0.1:0")?,
        TcpListener::bind("127.0.0.1:0")?,
    );
    let (port, other) = (listener.local_addr()?.port(), other.local_addr()?.port());
    for (text, is_peer) in [
        (format!("connect((\"127.0.0.1\", {port}))"), true),
        (format!("curl http://[::1]:{port}/"), true),
        (format!("DB_PORT={port}"), true),
        (
            format!("curl db.example.com:{port} # localhost:{other}"),
            false,
        ),
    ] {
        let mut host = Fixture::new();
        let wanted = application(&mut host, &text).peers;
        let known = |pids: &[u32]| -> io::Result<Vec<Endpoint>> {
            let mut peers = peers_of((&wanted, pids), true, &Inhabitants::default())?;
            peers.retain(|peer| peer.usage == Usage::Known && peer.server.is_some());
            Ok(peers.into_iter().map(|peer| peer.endpoint).collect())
        };
        let expected = Vec::from_iter(is_peer.then_some(Endpoint::Tcp(port)));
        assert_eq!(known(&[])?, expected, "{text}");
        assert_eq!(known(&[std::process::id()])?, []);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_listeners_of_other_workloads_are_peers_although_nothing_names_them() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().canonicalize()?.join("socket");
    let _file = UnixListener::bind(&path)?;
    let (local, public) = (
        TcpListener::bind("127.0.0.1:0")?,
        TcpListener::bind("0.0.0.0:0")?,
    );
    let mut datagrams = (20000..30000).map(|port| UdpSocket::bind(("127.0.0.1", port)));
    let datagrams = datagrams.find_map(Result::ok).expect("a free port");
    let endpoints = [
        Endpoint::Tcp(local.local_addr()?.port()),
        Endpoint::Udp(datagrams.local_addr()?.port()),
        Endpoint::Tcp(public.local_addr()?.port()),
        Endpoint::Unix(path),
    ];
    let workloads = Inhabitants {
        processes: [std::process::id()].into(),
        ..Inhabitants::default()
    };
    let usages = |wanted: &Wanted, has_hosts_network, inhabitants| -> io::Result<_> {
        let peers = peers_of((wanted, &[]), has_hosts_network, inhabitants)?;
        Ok(endpoints.each_ref().map(|endpoint| {
            let found = peers.iter().find(|peer| peer.endpoint == *endpoint);
            found.map(|peer| peer.usage)
        }))
    };
    let (likely, possible) = (Some(Usage::Likely), Some(Usage::Possible));
    let own_code = application(&mut Fixture::new(), "exec ./server").peers;
    assert_eq!(
        usages(&own_code, true, &workloads)?,
        [likely, likely, possible, likely]
    );
    let packaged = web_server().discover("web.service").references.peers;
    assert_eq!(usages(&packaged, true, &workloads)?, [None; 4]);
    let container = Wanted::of_container(vec![directory.path().canonicalize()?]);
    assert_eq!(
        usages(&container, false, &workloads)?,
        [None, None, None, likely]
    );
    let container = Wanted::of_container(Vec::new());
    assert_eq!(
        usages(&container, true, &workloads)?,
        [likely, likely, possible, None]
    );
    // As the listeners of a job, or of the host's own daemons.
    assert_eq!(usages(&own_code, true, &Inhabitants::default())?, [None; 4]);
    Ok(())
}

#[test]
fn an_unnamed_peer_must_not_be_replaced_nor_a_likely_one_be_missing() {
    let (workload, source) = (Workload::default(), Surroundings::default());
    let redis = server("redis", None);
    let is_refused = |usage, here: Option<&Server>| {
        let peer = Peer {
            usage,
            ..peer(redis.clone())
        };
        peers::difference(outward(&workload, &source), &peer, here).is_some()
    };
    assert!(is_refused(Usage::Possible, redis.as_ref()) && !is_refused(Usage::Possible, None));
    assert!(is_refused(Usage::Likely, redis.as_ref()) && is_refused(Usage::Likely, None));
}

#[test]
fn a_peer_must_be_the_same_one_or_move_along() {
    let (mut workload, source) = (Workload::default(), Surroundings::default());
    let refusal = |workload: &Workload, there, here: Option<Server>| {
        let found = peers::difference(outward(workload, &source), &peer(there), here.as_ref());
        messages(found, "local-peer").concat()
    };
    let (redis, moved) = (server("redis", None), server("redis", Some("1")));
    assert!(refusal(&workload, redis.clone(), redis.clone()).ends_with(
        "localhost:6379 (redis listens there on the source, and its own redis on the destination; stop that one first)"
    ));
    assert!(refusal(&workload, redis.clone(), None).contains("nothing on the destination"));
    assert!(refusal(&workload, None, redis.clone()).contains("nothing listens"));
    assert_eq!(refusal(&workload, None, None), "");
    assert_eq!(refusal(&workload, moved.clone(), moved), "");
    workload.group.push(Member {
        name: "redis".into(),
        ..Member::default()
    });
    assert_eq!(refusal(&workload, redis, None), "");
}

#[test]
fn only_an_unchanged_home_takes_a_workload_back_unasked() {
    let described = |surroundings: Surroundings| Workload {
        surroundings: Some(Box::new(Surroundings {
            home: "a".into(),
            ..surroundings
        })),
        ..with_data(APP, "/srv/app")
    };
    let visitor = described(Surroundings {
        commands: vec!["sendmail".into()],
        ..Surroundings::default()
    });
    let redis = server("redis", None);
    let left = [described(Surroundings {
        peers: vec![peer(redis.clone())],
        ..Surroundings::default()
    })];
    let at = |name| Comparison::new(&visitor, &left, name).expect("surroundings");
    assert_eq!(at("a").commands().count(), 0);
    assert_eq!(messages(at("c").commands(), "local-clients").len(), 1);
    let is_refused = |name, here: Option<&Server>| {
        peers::difference(at(name), &peer(redis.clone()), here).is_some()
    };
    assert!(!is_refused("a", redis.as_ref()) && is_refused("a", None));
    assert!(is_refused("c", redis.as_ref()));
    let new = Peer {
        endpoint: Endpoint::Tcp(5432),
        ..peer(server("database", None))
    };
    assert!(peers::difference(at("a"), &new, None).is_some());
    let undescribed = [with_data(APP, "/srv/app")];
    let visited = Comparison::new(&visitor, &undescribed, "c").expect("surroundings");
    assert_eq!(visited.commands().count(), 1);
}

#[test]
#[ignore = "needs root"]
fn home_needs_what_a_service_has_come_to_name_while_it_was_away() -> io::Result<()> {
    let described = |packages: &[&str], text: &str| {
        let mut host = Fixture::new();
        host.write("/etc/passwd", "worker:x:987654:987654::/:/bin/sh\n");
        for package in packages {
            host.install(package, "", &format!("/usr/bin/{package}"));
        }
        let references = application(&mut host, text);
        Surroundings {
            accounts: references.accounts,
            software: references.software,
            checksum: references.checksum,
            ..Surroundings::default()
        }
    };
    let (workload, former) = (Workload::default(), described(&[], "echo tree"));
    let needs = |source: &Surroundings| {
        let comparison = Comparison {
            former: Some(&former),
            ..outward(&workload, source)
        };
        let (accounts, software) = comparison.expected();
        let accounts = accounts.iter().map(|account| account.name.clone());
        Vec::from_iter(accounts.chain(software.packages.into_keys()))
    };
    assert_eq!(needs(&described(&["tree"], "echo tree")), [""; 0]);
    let changed = described(&["sqlite3"], "runuser -u worker sqlite3");
    assert_eq!(needs(&changed), ["worker", "sqlite3"]);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn data_does_not_arrive_where_another_service_would_serve_it() -> io::Result<()> {
    let fixture = web_server();
    fixture.write("/etc/web/site", "root /var/www/html;\nalias /srv/future;");
    let (host, process) = (fixture.host(), Process::default());
    let fragment = "/usr/lib/systemd/system/web.service";
    let web = Service {
        unit: "web.service",
        properties: Properties::from([("FragmentPath".into(), fragment.into())]),
        processes: vec![&process],
    };
    let catalog = Catalog::load(&host)?;
    for (path, used) in [
        ("/var/www", Some("/var/www/html")),
        ("/srv/future/shop", Some("/srv/future")),
        ("/var/www/uploads", None),
    ] {
        let item = with_data(APP, path).items.remove(0);
        let found = neighbours::exposed(&host, &catalog, &web, &[&item])?;
        let objects = Vec::from_iter(found.iter().map(|found| found.object.clone()));
        let expected = used.map(|used| format!("{path} (web.service uses {used})"));
        assert_eq!(objects, Vec::from_iter(expected));
        messages(found, "data-exposed");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_missing_account_is_refused_with_the_command_that_creates_it() -> io::Result<()> {
    let host = web_server();
    host.write("/etc/passwd", "pmig-worker:x:987654:987654::/srv/a b:/bin/sh\npmig-other:x:987655:1::/:/bin/sh\ndaemon:x:1:1::/:/bin/sh\n");
    host.write(
        "/etc/group",
        "pmig-worker:x:987654:\ndaemon:x:1:pmig-worker\n",
    );
    host.write(
        "/etc/web/web.conf",
        "user=pmig-worker\nuser daemon;\n; user=pmig-other",
    );
    let found = accounts::compare(&host.discover("web.service").references.accounts)?;
    assert!(messages(found, "account-missing").concat().ends_with(
        "pmig-worker (`groupadd --gid 987654 pmig-worker && useradd --uid 987654 --gid pmig-worker --groups daemon \
         --home-dir '/srv/a b' --shell /bin/sh pmig-worker`)"
    ));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_programs_of_a_script_must_be_installed() -> io::Result<()> {
    let (mut source, destination) = (Fixture::new(), Fixture::new());
    source.install("sqlite3", "", "/usr/bin/sqlite3");
    source.install("gawk", "", "/usr/bin/awk");
    source.install("time", "", "/usr/bin/time");
    source.install(
        "python3-yaml",
        "",
        "/usr/lib/python3/dist-packages/yaml/__init__.py",
    );
    source.create(0, "/usr/local/bin/notify /usr/lib/locale/de_DE.utf8/");
    destination.install("mawk", "", "/usr/bin/awk");
    let text = "time=$(sqlite3 db .dump | awk 1) # time\nLANG=de_DE.UTF-8 python3 -c 'import yaml'; notify";
    let software = application(&mut source, text).software;
    assert_eq!(software::compare(&source.host(), &[], &software)?, []);
    let found = software::compare(&destination.host(), &[], &software)?;
    let found = messages(found, "software-missing");
    assert!(
        found[0].ends_with("`apt install locales-all python3-yaml sqlite3`)"),
        "{found:?}"
    );
    assert!(found[1].contains("/usr/local/bin/notify"), "{found:?}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_daemon_needs_its_modules_and_no_older_package() -> io::Result<()> {
    let files = "/usr/lib/systemd/system/db.service /usr/sbin/db /usr/lib/db/ /usr/lib/db/core.so";
    let (mut source, older, newer) = (Fixture::new(), Fixture::new(), Fixture::new());
    source.install("db", "Version: 1.10-1\nRecommends: pv, absent", files);
    source.install("db-gis", "", "/usr/lib/db/ /usr/lib/db/gis.so");
    source.install("pv", "", "/usr/bin/pv");
    source.install("codec", "", "/usr/lib/codecs/x.so");
    source.install("libicu72", "", "/usr/lib/x86_64-linux-gnu/libicu.so.72");
    let process = source.start("db.service", &[0], &[]);
    process.program = Some("/usr/sbin/db".into());
    process.mapped = [
        "/usr/lib/codecs/x.so",
        "/usr/lib/x86_64-linux-gnu/libicu.so.72",
    ]
    .map(Into::into)
    .into();
    older.install("db", "Version: 1.9-1", files);
    newer.install("db", "Version: 1.10-1+deb13u1", files);
    let software = source.discover("db.service").references.software;
    for (host, expected) in [(older, "codec db db-gis pv"), (newer, "codec db-gis pv")] {
        assert_eq!(
            software::compare(&host.host(), &[], &software)?[0].object,
            expected
        );
    }
    Ok(())
}

#[test]
fn versions_are_ordered_as_by_dpkg() {
    let ascending = [
        "1.0~rc1",
        "1.0",
        "1.0-1~bpo1",
        "1.0-1",
        "1.0-1+b1",
        "1.0a",
        "1.0+x",
        "1.9",
        "1.10",
        "1:0.1",
    ];
    for pair in ascending.windows(2) {
        assert!(
            is_older(pair[0], pair[1]) && !is_older(pair[1], pair[0]),
            "{pair:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn the_administrators_jobs_that_name_a_workload_or_its_data_are_found() -> io::Result<()> {
    let host = Fixture::new();
    host.install("db", "Conffiles:\n /etc/cron.d/db 0123", "/etc/cron.d/db");
    for name in ["db", "backup", "backup.dpkg-old"] {
        host.write(
            &format!("/etc/cron.d/{name}"),
            "0 3 * * * root tar cf /b.tar /var/lib/db",
        );
    }
    host.write(
        "/etc/cron.d/other",
        "# /var/lib/db\n0 3 * * * root du /var/lib /var/lib/dbus",
    );
    host.write(
        "/var/spool/cron/crontabs/root",
        "@daily systemctl reload db",
    );
    script(&host, "/usr/local/bin/save", "cp /var/lib/db/*.rdb /b");
    host.create(
        0,
        "/etc/systemd/system/save.timer /etc/systemd/system/stopped.timer",
    );
    let query = |unit: Option<&str>, _: &str| {
        Ok(Properties::from_iter(
            match unit {
                Some("save.timer") => &[("ActiveState", "active"), ("Unit", "save.service")][..],
                Some("save.service") => &[("ExecStart", "/usr/local/bin/save")],
                _ => &[("ActiveState", "inactive"), ("Unit", "save.service")],
            }
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string())),
        ))
    };
    let (host, workload) = (host.host(), with_data("db.service", "/var/lib/db"));
    let found = jobs::using(&host, &jobs::all(&host, query)?, &workload)?;
    assert_eq!(
        Vec::from_iter(found.iter().map(|job| &job.description)),
        [
            "/etc/cron.d/backup (it names /var/lib/db)",
            "/var/spool/cron/crontabs/root (it names db.service)",
            "save.timer (it names /var/lib/db)"
        ]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_job_of_the_destination_must_not_take_the_data_for_its_own() -> io::Result<()> {
    let (without, with) = (Fixture::new(), Fixture::new());
    with.write("/etc/cron.d/purge", "@daily root find /var/lib/db -delete");
    assert_eq!(job_refusals(&without, &with, false)?, [""; 0]);
    with.create(0, "/var/lib/db/");
    let found = job_refusals(&without, &with, false)?.concat();
    assert!(
        found.starts_with("data-exposed /etc/cron.d/purge (it names /var/lib/db)"),
        "{found}"
    );
    assert_eq!(job_refusals(&without, &with, true)?, [""; 0]);
    // A job that the visited host has been given is needed at home.
    let staying = ["scheduled-job /etc/cron.d/purge (it names /var/lib/db)"];
    assert_eq!(job_refusals(&with, &without, true)?, staying);
    assert_eq!(job_refusals(&with, &with, true)?, [""; 0]);
    assert_eq!(job_refusals(&with, &with, false)?, staying);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_backup_of_a_parent_directory_is_needed_on_both_hosts() -> io::Result<()> {
    let without = Fixture::new();
    for (command, saved) in [
        ("tar cf /b.tar /etc /var/lib", Some("/var/lib")),
        ("restic backup --one-file-system /", Some("/")),
        ("cd / && tar cf /b.tar /etc", None),
        ("du /var/lib", None),
    ] {
        let with = Fixture::new();
        with.write("/etc/cron.d/save", &format!("@daily root {command}"));
        let found = job_refusals(&with, &without, false)?;
        assert_eq!(
            Vec::from_iter(
                found
                    .iter()
                    .filter_map(|line| line.split(';').next().map(String::from))
            ),
            Vec::from_iter(
                saved.map(|path| format!("scheduled-job /etc/cron.d/save (it saves {path})"))
            )
        );
        assert_eq!(job_refusals(&with, &with, false)?, [""; 0]);
        assert_eq!(job_refusals(&with, &without, true)?, [""; 0]);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_users_crontab_counts_only_for_what_the_user_can_do() -> io::Result<()> {
    let (source, destination) = (Fixture::new(), Fixture::new());
    source.create(0, "/var/lib/db/table");
    let chmod =
        |path, mode| fs::set_permissions(source.place(path), fs::Permissions::from_mode(mode));
    for directory in ["/", "/var", "/var/lib"] {
        chmod(directory, 0o755)?;
    }
    let crontab =
        "@daily cat /var/lib/db/table /var/lib/db/new; tar c /var/lib; systemctl restart db";
    source.write("/var/spool/cron/crontabs/nobody", crontab);
    source.write("/var/spool/cron/crontabs/pmig-deleted", crontab);
    let count = || job_refusals(&source, &destination, false).map(|found| found.len());
    chmod("/var/lib/db", 0o755)?;
    assert_eq!(count()?, 1);
    chmod("/var/lib/db", 0o750)?;
    assert_eq!(count()?, 0);
    source.write(
        "/etc/sudoers.d/backup",
        "nobody ALL = NOPASSWD: /usr/bin/tar",
    );
    assert_eq!(count()?, 1);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_mail_server_leaves_its_maildrop_or_is_refused() -> io::Result<()> {
    let host = Fixture::new();
    host.create(0, "/var/spool/postfix/maildrop/");
    let (host, source) = (host.host(), Surroundings::default());
    let declarations = declarations::load(&host)?;
    let mut postfix = with_data("postfix.service", "/var/spool/postfix");
    assert_eq!(keep_maildrops(&host, &declarations, &mut postfix)?, [""; 0]);
    assert!(!postfix.items[0].covers(&postfix.maildrops[0].path));
    let mut exim = with_data("exim4.service", "/var/spool/exim4");
    let source = Surroundings {
        commands: keep_maildrops(&host, &declarations, &mut exim)?,
        ..source
    };
    let found = messages(outward(&exim, &source).commands(), "local-clients");
    assert!(matches!(&found[..], [text] if text.contains("sendmail")));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_container_that_its_user_moves_has_its_peers_and_jobs_compared() -> io::Result<()> {
    let source = Surroundings {
        peers: vec![Peer {
            endpoint: Endpoint::Udp(1),
            server: server("secret.service", None),
            usage: Usage::Likely,
        }],
        jobs: vec![pmig_host::surroundings::Dependent {
            unit: "cron.service".into(),
            description: "secret (it names web)".into(),
            is_wider_backup: false,
        }],
        ..Surroundings::default()
    };
    for is_root in [true, false] {
        let found = compare_job(
            ("web".into(), &source),
            &[],
            is_root,
            &Inhabitants::default(),
        )?;
        let codes = Vec::from_iter(found.iter().map(|risk| risk.obstacle.code));
        assert_eq!(codes, ["local-peer", "scheduled-job"]);
        assert!(found
            .iter()
            .all(|risk| risk.message.contains("secret") == is_root));
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn own_code_needs_the_files_of_its_user_in_the_directories_of_packages() -> io::Result<()> {
    let made =
        "/var/www/html/index.html /var/lib/tool/state /var/lib/unlisted/state /var/lib/db/upgraded";
    let [mut source, destination] = [(); 2].map(|()| {
        let host = Fixture::new();
        host.install("tool", "", "/var/lib/tool/ /var/lib/logrotate/");
        host.install("unlisted", "", "/usr/bin/unlisted");
        host.create(107, "/var/lib/db/");
        host.create(0, made);
        host
    });
    source.write("/var/lib/logrotate/status", "of the host");
    application(&mut source, "true");
    let objects = |found: Vec<Found>| Vec::from_iter(found.into_iter().map(|risk| risk.object));
    let refusals = || {
        let found = source.discover(APP);
        let is_unclaimed = |own: &Found| own.obstacle.code == "data-unclaimed";
        assert!(!found.found.iter().any(is_unclaimed));
        files::compare(&destination.host(), &found.references.files).map(objects)
    };
    assert_eq!(refusals()?, [""; 0]);
    assert_eq!(
        objects(source.discover(APP).references.uncompared()).len(),
        4
    );
    source.write("/var/www/html/index.html", "a report");
    source.create(0, "/var/lib/db/metrics /var/lib/tool/1 /var/lib/tool/2");
    let found = refusals()?;
    assert_eq!(
        found[0],
        "/var/lib/db (the destination lacks /var/lib/db/metrics)"
    );
    assert!(found[1].starts_with("/var/lib/tool (the destination lacks"));
    assert_eq!(
        found[2..],
        ["/var/www (the destination has another /var/www/html/index.html)"]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn own_code_with_a_shared_account_needs_what_that_has_written_for_a_package() {
    let mut host = web_server();
    host.install("wiki", "", "/var/lib/wiki/ /var/lib/wiki/pages/");
    host.create(33, "/var/lib/wiki/pages/1");
    host.start("php8.4-fpm.service", &[0, 33], &[]);
    let files = host.discover("php8.4-fpm.service").references.files;
    assert_eq!(
        Vec::from_iter(files.iter().map(|file| file.path.to_str())),
        [Some("/var/lib/wiki/pages/1")]
    );
}
