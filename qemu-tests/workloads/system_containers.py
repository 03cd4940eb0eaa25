#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""An administrator of LXC or Incus, whose system containers are migrated."""

import functools
import hashlib
import json
import re
import shlex
import socket
import threading

from engines import FAULTS, is_gapless, is_refused, move, wait_for_migration
from home_harness import HERE, PATIENCE, TOOL, Terminal, ask, main, run, until, wait_for

ADDRESS = "10.77.0.50"
# The bridge takes the place of eth0, so that all containers are on the network of the hosts.
BRIDGE = """set -e; own=$(ip -br -4 address show eth0 | awk '{print $3}'); [ -n "$own" ] || exit 0
ip link add br0 address $(cat /sys/class/net/eth0/address) up type bridge
ip address del $own dev eth0; ip link set eth0 master br0; ip address add $own dev br0"""
ROOT = f"""set -e; {HERE}/system_root.sh rootfs; rm -f /tmp/key*; ssh-keygen -q -t ed25519 -N '' -f /tmp/key; cd rootfs
install -D -m 600 /tmp/key.pub root/.ssh/authorized_keys; head -c 8M /dev/urandom >var/www/html/large
truncate -s 24M var/www/html/large # The download must outlast both moves on a busy machine.
printf '[Match]\\nName=eth0\\n[Network]\\nAddress={ADDRESS}/24\\n' >etc/systemd/network/eth0.network
printf '[Service]\\nExecStart=bash /count\\n' >etc/systemd/system/count.service; ln -s ../count.service etc/systemd/system/*r.target.wants
echo 'for ((n = 1; ; n++)); do echo $n >>/counted; echo $n >/last/$n; rm -f /last/$((n - 3)); sleep 2; done' >count
install -d -m 700 -o 33 var/lib/nginx/{{body,fastcgi,proxy,scgi,uwsgi}} # On NFS, the container's root cannot chown.
mkdir last; ln count count.link; cd .."""
LXC_CONFIG = """lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 1000000 65536
lxc.idmap = g 0 1000000 65536
lxc.apparmor.profile = generated
lxc.apparmor.allow_nesting = 1
lxc.uts.name = box
lxc.start.auto = 1
lxc.cgroup2.memory.max = 400M
lxc.net.0.type = veth
lxc.net.0.link = br0
lxc.net.0.flags = up
"""
SHIFT = """import os
for top, directories, files in os.walk("rootfs"):
    for path in [top, *(f"{top}/{name}" for name in directories + files)]:
        if (own := os.lstat(path)).st_uid < 1000000:
            os.lchown(path, own.st_uid + 1000000, own.st_gid + 1000000)"""


def script(host, text):
    """Runs several lines."""
    return run(host, f"""bash -c "$(echo {text.encode().hex()} | python3 -c 'print(bytes.fromhex(input()).decode())')" """)


class Lxc:
    name = "lxc"
    inside = "lxc-attach box --"
    settings = "cat /var/lib/lxc/box/config; lxc-ls --fancy --fancy-format name,state,autostart,unprivileged"
    is_settled = "grep -qx lxc.start.auto.=.1 /var/lib/lxc/box/config && ! grep -q pmig /var/lib/lxc/box/config"
    is_absent = "[ ! -e /var/lib/lxc/box ]"
    restart = "lxc-stop --reboot --nowait box"
    directory = "/var/lib/lxc/box"
    kill = "lxc-stop --kill box"
    remove = "lxc-destroy --force box"

    @staticmethod
    def prepare(host):
        run(host, "systemctl start lxcfs; chmod 755 /var/lib/lxc")

    @staticmethod
    def launch(on_nfs=False):
        place = "/srv/homes/box" if on_nfs else "/var/lib/lxc/box"
        for host in (0, 1) if on_nfs else ():
            run(host, f"{HERE}/nfs_homes.sh")
        config = shlex.quote(f"{LXC_CONFIG}lxc.rootfs.path = dir:{place.removeprefix('/srv')}/rootfs")
        script(0, f"mkdir -p {place} /var/lib/lxc/box; cd {place}; {ROOT}; python3 -c '{SHIFT}'; echo {config} >/var/lib/lxc/box/config")
        run(0, "lxc-start box")


class Incus:
    name = "incus"
    inside = "incus exec box --"
    settings = "incus config show box | grep -v host_name; incus list --format csv --columns ns4"
    is_settled = "! incus config show box | grep -q pmig"
    is_absent = 'test -z "$(incus list --format csv --columns n)"'
    restart = "incus restart box"
    directory = "/var/lib/incus/containers/box"
    kill = "incus stop --force box"
    remove = "incus delete --force box"

    @staticmethod
    def prepare(host, nic=None):
        nic = nic or {"type": "nic", "nictype": "bridged", "parent": "br0"}
        profile = {"root": {"type": "disk", "path": "/", "pool": "default"}, "eth0": nic}
        preseed = {"storage_pools": [{"name": "default", "driver": "dir"}], "profiles": [{"name": "default", "devices": profile}]}
        run(host, f"echo '{json.dumps(preseed)}' | incus admin init --preseed")

    @staticmethod
    def launch(change="true"):
        # An import of an image would take a minute more.
        options = "--config limits.memory=400MiB --config boot.autorestart=true"
        run(0, f"echo 'description: mine' | incus create --quiet --empty box {options}")
        script(0, f"cd /var/lib/incus/containers/box; {ROOT}; {change}")
        run(0, "incus start box")


def prepare(engine, **where):
    for host in (0, 1):
        run(host, "systemctl start --no-block " + ("incus" if engine is Incus else "lxcfs"))
        script(host, BRIDGE)
    for host in (0, 1):
        engine.prepare(host)
    engine.launch(**where)
    wait_until_booted()


def wait_until_booted():
    wait_for(lambda: ask("run", 0, f"curl --max-time 2 --silent --head {ADDRESS}")[0] == 0, "nginx", PATIENCE)


def inside(engine, host, text):
    return run(host, f"{engine.inside} bash -c {shlex.quote(text)}")


def has_nothing(engine, host):
    until(host, f'{engine.is_absent} && ! pgrep -f "[l]xc monitor" && test -z "$(ip link show type veth)"')


def counts_on(engine, host):
    """Waits for another number. Each is in the container's file once, and files that it has removed stay away."""
    text = "n=$(grep -c . /counted); until [ -e /last/$((n + 1)) ]; do sleep 0.2; done; ls /last; echo -; cat /counted"
    files, numbers = inside(engine, host, text).split("-")
    is_gapless(numbers)
    files = sorted(map(int, files.split()))
    assert len(files) <= 4 and files[-1] - files[0] < 4, files


class Download(threading.Thread):
    """Reads a file of nginx slowly until it is told to hurry."""

    def __init__(self):
        super().__init__(daemon=True)
        self.connection = socket.socket()
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.connection.connect((ADDRESS, 80))
        self.connection.sendall(b"GET /large HTTP/1.0\r\n\r\n")
        self.hurry, self.data = threading.Event(), bytearray()
        self.start()

    def run(self):
        while data := self.connection.recv(1 << 16):
            self.data += data
            self.hurry.wait(0.3)

    def finish(self):
        assert self.is_alive(), f"the download has ended too early, after {len(self.data)} bytes"
        self.hurry.set()
        self.join()
        return hashlib.sha256(self.data.partition(b"\r\n\r\n")[2]).hexdigest()


def login():
    options = ["-i", "/tmp/key", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]
    user = Terminal("ssh", *options, f"root@{ADDRESS}")
    user.expect("# ")
    return user


def serves(engine, **where):
    prepare(engine, **where)
    user = login()
    user.type("kept=7; echo a >/tmp/file; echo b >/dev/shm/file; systemctl is-system-running --wait; echo kept=$kept.\n")
    user.expect(r"kept=7\.")
    look = """cat /proc/self/uid_map /proc/sys/kernel/random/boot_id /proc/1/attr/current /tmp/file /dev/shm/file; hostname
        grep MemTotal /proc/meminfo; stat -c '%n %u %g %a %h %y' /count /run/sshd.pid; stat -c '%u %g %a' /run /tmp /etc
        ip -br address show eth0 | grep -o ' .*'; cat /sys/class/net/eth0/{address,ifindex}
        systemctl show -p MainPID,NRestarts,ActiveState ssh nginx count systemd-{networkd,journald,logind} dbus console-getty
        while read -r _ point kind _; do echo $point $kind; done </proc/mounts"""

    def state(host):
        text = inside(engine, host, look.replace("\n", ";"))
        return sorted(text.splitlines() + run(host, engine.settings).splitlines())

    def xattr(call, value=""):
        return f"""python3 -c 'import os; print(os.{call}("{engine.directory}/rootfs/count", "user.note", {value}))'"""

    if not where:
        run(0, xattr("setxattr", 'b"kept"'))
    tmpfs = "/proc/$(pgrep --oldest --full '^[a-z/]*bash /count')/root/dev/shm"
    run(0, f"setfattr -n user.note -v kept {tmpfs}")
    before, download = state(0), Download()
    for source in (0, 1):
        if is_archived := engine is Incus and source == 1:
            run(0, "mkdir /srv/pool && incus storage create elsewhere dir source=/srv/pool </dev/null")
        report = move(source)
        assert any(note["code"] == "root-archived" for note in report["obstacles"]) == is_archived, report
        print(f"RESULT {engine.name}: downtime {report['downtime_us'] // 1000} ms")
        until(1 - source, engine.is_settled)
        user.type(f"echo kept=$((kept + {source})).\n")
        user.expect(rf"kept={7 + source}\.")
        after = state(1 - source)
        assert after == before, set(before) ^ set(after)
        counts_on(engine, 1 - source)
        has_nothing(engine, source)
    assert download.finish() == inside(engine, 0, "sha256sum /var/www/html/large").split()[0]
    assert run(0, f"getfattr --absolute-names --only-values -n user.note {tmpfs}") == "kept"
    assert where or run(0, xattr("getxattr")) == "b'kept'"
    # It still owns its mounts, and its systemd still starts services in namespaces of their own.
    # mount(8) would pass on the uid= of mountinfo, which is the host's.
    remount = "mount --options-mode ignore -o remount,size=9M /tmp"
    user.type(f"{remount} && systemctl restart systemd-networkd nginx; echo status=$?.; exit\n")
    assert user.expect(r"status=(\d+)\.")[1] == b"0", user.seen
    user.close()
    boot = "cat /proc/sys/kernel/random/boot_id"
    old = inside(engine, 0, boot)
    run(0, engine.restart)
    wait_for(lambda: (new := ask("run", 0, f"{engine.inside} {boot}"))[0] == 0 and new[1] != old, "a reboot", PATIENCE)
    wait_until_booted()
    # lxc-destroy cannot delete files on NFS.
    run(0, engine.kill if where else engine.remove)


def one_copy(engine):
    prepare(engine)
    user, here = login(), 0
    for fault in FAULTS:
        struck = 1 - here if fault.startswith("destination") else here
        ask("stop", struck)
        ask("start", struck, f"--fault {fault}")
        run(here, f"setsid --fork {TOOL} migrate container:box node{2 - here} >/shared/told 2>&1 </dev/null")
        if fault.endswith(":kill"):
            ask("await-death", struck)
        else:
            wait_for_migration(here)
            ask("stop", struck)
        ask("start", struck)
        wait_for_migration(here)
        print(f"RESULT {fault}: {run(here, 'tail -n 1 /shared/told')}")
        if re.search("commit:end|thaw", fault):
            here = 1 - here
        has_nothing(engine, 1 - here)
        until(here, engine.is_settled)
        counts_on(engine, here)
        user.type("echo alive=$((6 * 7)).\n")
        user.expect(r"alive=42\.")
    run(here, engine.remove)


def checkpoint(engine):
    prepare(engine)
    inside(engine, 0, "systemctl is-system-running --wait; echo a >/tmp/file")
    run(0, f"{TOOL} checkpoint --stop container:box /shared/box.pmig")
    until(0, '! pgrep -f "[l]xc monitor"')
    run(0, f"{TOOL} restore --detach /shared/box.pmig")
    until(0, engine.is_settled)
    counts_on(engine, 0)
    report = json.loads(run(0, f"{TOOL} drain --json --to node2"))
    assert report["moved"] == 1, report
    has_nothing(engine, 0)
    counts_on(engine, 1)
    assert inside(engine, 1, "cat /tmp/file") == "a"
    # What it has written since a checkpoint is not thrown away.
    run(1, f"{TOOL} checkpoint container:box /shared/later.pmig && curl --silent {ADDRESS}/later && {engine.kill}")
    code, text = ask("run", 1, f"{TOOL} restore --detach /shared/later.pmig")
    assert code != 0 and "/var/log/nginx/access.log" in text, text
    until(1, f'{engine.is_settled} && ! pgrep -f "[l]xc monitor"')
    run(1, f"grep /later {engine.directory}/rootfs/var/log/nginx/access.log")
    run(1, engine.remove)


def incus_refusals():
    prepare(Incus)
    inside(Incus, 0, "systemctl is-system-running --wait; true")
    for host, change, undo, *texts in [
        (0, "incus config set box security.protection.delete=true", "incus config unset box security.protection.delete", "container-kind"),
        (1, "incus create --quiet --empty box", "incus delete box", "container-taken"),
        (1, "ip link set br0 name br1", "ip link set br1 name br0", "bridge-missing"),
        (1, "incus profile set default limits.processes=500", "incus profile unset default limits.processes", "limits.processes"),
        (0, "incus snapshot create box one", "incus snapshot delete box one", "container-kind", "snapshots"),
    ]:
        run(host, change)
        is_refused("container:box", *texts)
        run(host, undo)
        has_nothing(Incus, 1)
        until(0, Incus.is_settled)
    counts_on(Incus, 0)
    run(0, Incus.remove)


def incus_killed():
    """incusd dies on the destination during the copy, and on the source once it has marked the container."""
    prepare(Incus)
    start = f"setsid --fork {TOOL} migrate container:box node2 >/shared/told 2>&1 </dev/null"
    for struck, sign, here in ((1, 'pgrep -f "^tar .*--extract"', 0), (0, "incus config get box user.pmig.migrating | grep -q true", 1)):
        run(0, start)
        until(struck, sign)
        run(struck, "systemctl kill --kill-whom main --signal KILL incus")
        wait_for_migration(0)
        print(f"RESULT node{struck + 1}: {run(0, 'head -n 1 /shared/told')}")
        has_nothing(Incus, 1 - here)
        until(here, Incus.is_settled)
        counts_on(Incus, here)
    run(1, Incus.remove)


def incus_private_bridge():
    """As after `incus admin init --auto`: the bridge has no uplink, and each host has chosen a subnet."""
    for host in (0, 1):
        run(host, "systemctl start --no-block incus")
    for host in (0, 1):
        run(host, f"incus network create incusbr0 ipv4.address=10.{8 + host}.0.1/24 ipv4.nat=true ipv6.address=fd42:{8 + host}::1/64")
        Incus.prepare(host, {"type": "nic", "network": "incusbr0"})
    Incus.launch("sed -i s/Address.*/DHCP=yes/ rootfs/etc/systemd/network/eth0.network")
    until(0, "incus list --format csv --columns 4 | grep -q 10.8")
    until(0, "incus list --format csv --columns 6 | grep -q fd42:8:")
    inside(Incus, 0, "systemctl is-system-running --wait; true")
    # The lease has started it, with `PrivateNetwork=`.
    until(0, "incus exec box -- systemctl show --value --property ActiveState systemd-hostnamed | grep -qx inactive")
    look = "incus list --format csv --columns 46; incus exec box -- sh -c 'ip route; ip nexthop'; incus config show box | grep description"
    before = run(0, look)
    ipv6 = re.findall(r"fd42:8:[0-9a-f:]+", before)[0]
    run(1, "nft 'table inet site { chain input { type filter hook input priority 0; iifname incusbr0 tcp dport 25 drop; }; }'")
    assert "firewall-differs" in run(0, f"! {TOOL} migrate --dry-run container:box node2 2>&1")
    run(1, """nft 'add rule inet site input iifname "pmigbr*" tcp dport 25 drop'""")
    for host in (1, 0):
        move(1 - host)
        assert (after := run(host, look)) == before and "description: mine" in after, (before, after)
        run(host, f"curl --silent --fail --head {before.split()[0]}/large && : </dev/tcp/{ipv6}/22")
        inside(Incus, host, ": </dev/tcp/10.8.0.1/53")
    until(0, Incus.is_settled)
    assert run(0, "incus config device list box") == ""
    until(1, "! ip link show pmigbr0")
    run(1, "nft delete table inet site")
    run(0, Incus.remove)


if __name__ == "__main__":
    main(
        {one.__name__: one for one in (incus_refusals, incus_killed, incus_private_bridge)}
        | {"lxc_shared_root": functools.partial(serves, Lxc, on_nfs=True)}
        | {
            f"{engine.name}_{scenario.__name__}": functools.partial(scenario, engine)
            for engine in (Lxc, Incus)
            for scenario in (serves, one_copy, checkpoint)
        }
    )
