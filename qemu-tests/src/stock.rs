// SPDX-License-Identifier: GPL-2.0

//! Stock servers: guests with systemd and no shared file system, on which the package is installed as the README says.

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;

use crate::agents::MODULE;
use crate::agents::PORT;
use crate::agents::TRUST;
use crate::cluster::Cluster;
use crate::guest::Guest;
use crate::scenario::Supervisor;

/// Lists where cases put the data of their services.
const LIST_DATA: &str = "find /opt /root /srv -mindepth 1 -maxdepth 1 ! -name '.*'";
/// Cases share their servers, whose data differs by what has run before. An administrator would declare the same of the daemons'
/// state, of the paths in `$left`, and of the harness's disk.
const DECLARE_UNUSED: &str = r#"mkdir -p /etc/pmig/services.d
    unused=$(printf "'%s', " /home /var/{lib,mail,spool} "${left[@]}")
    declaration="[[service]]\nunits = ['*']\nunused = [%s]\n"
    printf "$declaration" "$unused" >/etc/pmig/services.d/unused.toml
    printf "$declaration" "'/pmig'" >/etc/pmig/services.d/harness.toml"#;
/// Ends the logins and jobs of the plain user, and removes his files.
pub(crate) const TIDY: &str = "pkill -KILL -u user; tc qdisc del dev eth0 root 2>/dev/null
    rm -rf /home/user/*; find /tmp -mindepth 1 -user user -delete; true";

/// Emulated guests may stand still for seconds.
const AGENT_OPTIONS: &str = "--peer-timeout 20";

/// These generators have nothing to do in a guest, and take almost half of each `daemon-reload` under emulation.
const MASK_GENERATORS: &str =
    "for name in debug getty gpt-auto hibernate-resume rc-local run ssh system-update tpm2; do
    ln -sf /dev/null /etc/systemd/system-generators/systemd-$name-generator; done";

/// The agents of stock servers, which systemd runs.
#[derive(Debug)]
pub struct Servers<'cluster>(&'cluster Cluster);

impl Cluster {
    /// For a test that installs pmig itself.
    pub fn bare_servers(&self) -> Servers<'_> {
        Servers(self)
    }

    /// Gives their daemons different UIDs, installs pmig and joins the guests, unless an earlier test has.
    pub fn stock_servers(&self) -> Result<Servers<'_>> {
        let first = self.guest(0);
        if first.run(&format!("[ -d {TRUST} ]"))?.success() {
            // What earlier cases have left is not root's data, which a service with its own code might have written.
            let disown = format!(
                "mapfile -t left < <({LIST_DATA} | grep -vxFf /var/cache/stock-data)
                for path in \"${{left[@]}}\"; do chown -h --from root nobody \"$path\"; done
                {DECLARE_UNUSED}"
            );
            self.in_each_guest(|_, guest| guest.run_ok(&disown))?;
            return Ok(Servers(self));
        }
        let install = format!(
            "{LIST_DATA} >/var/cache/stock-data; {MASK_GENERATORS}; {DECLARE_UNUSED}; {}",
            install_script()
        );
        self.in_each_guest(|index, guest| {
            if index != 0 {
                guest.run_ok_within(180, &format!("/pmig/workloads/rotate_accounts.py {index}"))?;
            }
            guest.run_ok_within(180, &install)
        })?;
        let printed = first.run_ok("pmigctl trust init")?;
        let join = printed.lines().last().context("no invitation")?;
        wait_for_port(first)?;
        for guest in &self.guests()[1..] {
            guest.run_ok(join)?;
            wait_for_port(guest)?;
        }
        self.in_each_guest(|_, guest| guest.sync())?;
        Ok(Servers(self))
    }
}

/// Returns a script that installs pmig, without the module's package, whose depmod takes a minute under emulation.
pub fn install_script() -> String {
    format!(
        "set -e; mkdir -p /etc/modprobe.d; echo 'install pmig /sbin/insmod {MODULE}' >/etc/modprobe.d/pmig.conf
        {}
        dpkg --force-confold --install /pmig/packages/pmig_*.deb",
        set_options("")
    )
}

fn set_options(options: &str) -> String {
    let usual = match options.contains("--peer-timeout") {
        true => "",
        false => AGENT_OPTIONS,
    };
    format!("echo 'PMIG_AGENT_OPTIONS=\"{usual} {options}\"' >/etc/default/pmig")
}

fn wait_for_port(guest: &Guest) -> Result<()> {
    guest
        .wait_until(60, &format!("[ -n \"$(ss -Htln sport {PORT})\" ]"))
        .with_context(|| journal(guest).unwrap_or_else(|error| error.to_string()))
}

fn journal(guest: &Guest) -> Result<String> {
    guest.run_ok("journalctl --unit pmig-agent --output cat --lines 150")
}

impl Supervisor for Servers<'_> {
    fn tool(&self) -> &'static str {
        "/usr/sbin/pmigctl"
    }

    fn log(&self, index: usize) -> Result<String> {
        journal(self.0.guest(index))
    }

    /// The options of `start` hold for one agent: the one that systemd starts after its death has the usual ones.
    fn control(&self, verb: &str, index: usize, options: &str) -> Result<()> {
        let guest = self.0.guest(index);
        let run = |script: &str| guest.run_ok_within(120, script).map(drop);
        match verb {
            "kill" => run("systemctl kill --kill-whom main --signal KILL pmig-agent"),
            "stop" => run("systemctl stop pmig-agent"),
            "start" => {
                let restart = "systemctl reset-failed pmig-agent && systemctl restart pmig-agent";
                run(&[&set_options(options), restart, &set_options("")].join(" && "))?;
                wait_for_port(guest)
            }
            "await-death" => {
                let restarts = "systemctl show --property NRestarts --value pmig-agent";
                guest.wait_until(120, &format!("[ $({restarts}) != 0 ]"))?;
                wait_for_port(guest)
            }
            "booted" => wait_for_port(guest),
            _ => bail!("an unknown request: {verb}"),
        }
    }
}
