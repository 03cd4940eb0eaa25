// SPDX-License-Identifier: GPL-2.0

//! The census of [`data`](super::data), for the daemons that the usual guests lack.

use qemu_tests::Case;
use qemu_tests::Need;

use super::scenario;

/// The keys of `CENSUS` in the script.
const DAEMONS: [&str; 24] = [
    "postfix",
    "influxdb",
    "php-fpm",
    "apache",
    "mosquitto",
    "squid",
    "prometheus",
    "slapd",
    "dovecot",
    "samba",
    "beanstalkd",
    "lighttpd",
    "vsftpd",
    "etcd",
    "cron",
    "atd",
    "rsync",
    "tftpd",
    "radicale",
    "registry",
    "alertmanager",
    "rrdcached",
    "unbound",
    "knot",
];

pub(super) fn cases() -> Vec<Case> {
    let census = DAEMONS.map(|daemon| {
        scenario(
            &format!("census_daemon_keeps_its_data: {daemon} moves, restarts, and comes back"),
            &format!("stock_census.py {daemon}"),
        )
        .census_guest()
        .needs(Need::ExtraPackages)
        .timeout(900)
    });
    census.into()
}
