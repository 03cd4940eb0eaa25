// SPDX-License-Identifier: GPL-2.0
//! The services that belong to the host. Every other service is the server's work, whatever its unit's settings are.

use pmig_runtime::systemd::scope::AGENT_UNIT;
use procfs::net::TcpState;
use procfs::ProcError;

const OF_AN_ENGINE: &str = "it is part of a container engine";
const DELIVERS_MAIL: &str = "it delivers the host's mail";

/// What they do, and their names without `.service` and the instance. A `*` matches any text.
const SERVICES: [(&str, &str); 13] = [
    (
        "it is part of systemd or D-Bus",
        "systemd-* user user-runtime-dir dbus dbus-broker polkit accounts-daemon plymouth*",
    ),
    (
        "it starts logins or scheduled jobs",
        "ssh sshd sshd-* getty serial-getty console-getty container-getty cron crond anacron atd",
    ),
    ("it keeps the host's logs", "rsyslog syslog-ng auditd"),
    (
        "it manages the network",
        "networking ifup NetworkManager* networkd-dispatcher ModemManager wpa_supplicant dhcpcd firewalld fail2ban \
         openvpn openvpn-client openvpn-server tailscaled strongswan* frr",
    ),
    ("it sets the clock", "chrony chronyd ntp ntpd ntpsec openntpd"),
    (
        "it serves the hardware or the hypervisor",
        "acpid irqbalance smartd smartmontools mdmonitor multipathd iscsid dm-event lvm2-lvmpolld udisks2 upower thermald tuned \
         fwupd rasdaemon haveged rng-tools* watchdog qemu-guest-agent open-vm-tools vgauth hv-*-daemon cloud-init*",
    ),
    (
        "it provides the host's accounts, mounts or updates",
        "sssd sssd-* nscd nslcd winbind gssproxy autofs rpcbind rpc-statd rpc-gssd rpc-svcgssd nfs-idmapd nfs-mountd \
         nfs-blkmap nfsdcld fsidd unattended-upgrades packagekit",
    ),
    (
        OF_AN_ENGINE,
        "docker containerd podman podman-restart netavark-* incus incus-lxcfs incus-startup incus-user lxc lxc-net \
         lxc-monitord lxcfs",
    ),
    ("it is the host's membership in a cluster", "corosync pacemaker keepalived slurmd munge"),
    (
        "it is Debian's housekeeping",
        "apt-daily apt-daily-upgrade logrotate man-db fstrim e2scrub* dpkg-db-backup phpsessionclean",
    ),
    (
        "it monitors the host",
        "prometheus-node-exporter* node_exporter zabbix-agent* munin-node nagios-nrpe-server snmpd collectd netdata telegraf",
    ),
    // Unlike Postfix's, its `sendmail` needs the whole spool.
    (DELIVERS_MAIL, "exim4"),
    ("it is part of pmig", "pmig-*"),
];

/// The programs of the services that start logins or scheduled jobs. What else runs in such a service is a job.
const LAUNCHERS: [&str; 9] = [
    "sshd",
    "sshd-session",
    "sshd-auth",
    "agetty",
    "login",
    "cron",
    "crond",
    "anacron",
    "atd",
];

/// The programs that serve a login.
pub const LOGIN_SERVERS: [&str; 4] = ["sshd", "sshd-session", "sshd-auth", "login"];

/// Where a user manager runs what its session cannot do without, such as the session bus (systemd.special(7)).
pub const SESSION_SLICE: &str = "session.slice";

/// Returns why the service `unit` belongs to the host, if it does.
pub(crate) fn role(unit: &str) -> Option<&'static str> {
    let name = unit.strip_suffix(".service")?.split('@').next()?;
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    };
    let (role, _) = SERVICES
        .iter()
        .find(|(_, names)| names.split(' ').any(matches))?;
    // A container, and servers for other hosts.
    let is_work = ["systemd-nspawn", "systemd-journal-remote"].contains(&name)
        || (name == "exim4" && takes_mail_from_other_hosts());
    (!is_work).then_some(role)
}

/// The services of the host that are work all the same if it only reboots: they run its users' tasks.
pub const SCHEDULERS: [&str; 4] = ["cron", "crond", "anacron", "atd"];

/// Returns whether a reboot that keeps the server's work starts the service `unit` anew.
pub(crate) fn restarts_at_reboot(unit: &str) -> bool {
    role(unit).is_some() && !SCHEDULERS.contains(&unit.trim_end_matches(".service"))
}

/// Returns whether the service `unit` belongs to the host, but keeps state for the work, and so runs only on the host that has that.
pub(crate) fn follows_the_work(unit: &str) -> bool {
    role(unit).is_some_and(|role| [OF_AN_ENGINE, DELIVERS_MAIL].contains(&role))
}

/// In doubt it does: a drain then refuses the mail server, and does not leave it behind.
fn takes_mail_from_other_hosts() -> bool {
    let tables = [procfs::net::tcp(), procfs::net::tcp6()];
    tables.iter().any(|table| match table {
        Ok(sockets) => sockets.iter().any(|socket| {
            let address = socket.local_address;
            socket.state == TcpState::Listen
                && address.port() == 25
                && !address.ip().to_canonical().is_loopback()
        }),
        Err(error) => !matches!(error, ProcError::NotFound(_)),
    })
}

/// Like [`role`] for a process of `unit` with the command name `comm`.
pub fn role_of_process(unit: &str, comm: &str) -> Option<&'static str> {
    // Incus runs virtual machines in its own cgroup.
    let role = role(unit).filter(|_| !comm.starts_with("qemu-system-"));
    role.filter(|role| *role != SERVICES[1].0 || LAUNCHERS.contains(&comm))
}

/// Returns whether a process in `cgroup` is part of the system: of the system's or a user's service manager, of a
/// user's session, or of a non-transient service. Units created by `systemd-run` or Docker hold user workloads, and the agent's
/// unit holds the processes that arrived under an earlier release.
pub fn is_system_daemon(cgroup: &str) -> bool {
    let mut parts = cgroup.split('/').filter(|part| !part.is_empty());
    match parts.next() {
        Some("init.scope") => true,
        // A quadlet is a container like any other.
        Some("system.slice") => {
            !parts.next().is_some_and(holds_work) && !cgroup.contains("/libpod-payload-")
        }
        Some("user.slice") => parts.any(|part| part == "init.scope" || part == SESSION_SLICE),
        _ => false,
    }
}

fn holds_work(unit: &str) -> bool {
    let transient =
        unit.starts_with("run-") && (unit.ends_with(".service") || unit.ends_with(".scope"));
    let is_container = unit.starts_with("docker-") && unit.ends_with(".scope");
    transient || is_container || unit == AGENT_UNIT
}

/// Returns whether `cgroup` is that of the monitor of an LXC or Incus container.
pub fn is_lxc_monitor(cgroup: &str) -> bool {
    cgroup.starts_with("/lxc.monitor.") || cgroup == "/lxc.pivot"
}
