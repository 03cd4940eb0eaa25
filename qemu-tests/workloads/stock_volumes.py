#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The volumes and bind mounts of containers: what arrives, what is refused, and what the source keeps."""

import functools
import json
import random
import socket
import subprocess
import threading
from pathlib import Path

from engines import containers
from home_harness import HERE, TOOL, ask, codes, main, run, try_pmigctl, until

# A login does not have the harness's protection from the OOM killer.
ROOTLESS = "env -C / choom -n 0 -- runuser -u user -- env XDG_RUNTIME_DIR=/run/user/1000 podman"
STORE = "/var/lib/pmig/set-aside"
# Checking this many files during the freeze takes about 5 seconds of a guest's slowed clock.
IDLE_FILES = 10_000
MAX_DOWNTIME_US = 2_000_000
# The image has no /proc. It has files in /m/N, and the symlinks /link/N and /above to it and to its parent.
SPELLINGS = ["/m/{}", "/m/{}/", "//m/./{}", "/m/../m/{}", "/link/{}", "/above/{}/"]
KINDS = ["named", "named", "anonymous", "mount", "tmpfs", "bind"]
FILES = [
    "echo {n} >text{n}",
    ": >empty{n}",
    "echo {n} >$'odd \\n\\xff{n}'",
    "echo {n} >sparse{n}; truncate -s 2M sparse{n}",
    "ln -s /nowhere/{n} symlink{n}",
    "mkfifo -m 640 fifo{n}",
    "echo {n} >setuid{n}; chown {id}:{id} setuid{n}; chmod 4750 setuid{n}",
    "mkdir -p deep{n}/a/b; chown {id} deep{n}/a; chmod 1700 deep{n}/a",
    "echo {n} >tagged{n}; setfattr -n user.tag -v {n} tagged{n}",
    "mkdir noted{n}; setfattr -n user.note -v {n} . noted{n}",
    "mkdir acl{n}; : >acl{n}/before; setfacl -m u:{id}:rx,d:u:{id}:rwx acl{n}; : >acl{n}/after",
    "rm -rf directory; echo {n} >directory",
]


def shell(script):
    subprocess.run(["bash", "-ec", script], check=True)


def pipe(producer, consumer):
    """Pipes a command of this host into one of the other."""
    with socket.create_server(("", 0)) as server:

        def serve():
            with server.accept()[0] as peer:
                subprocess.run(producer, shell=True, stdout=peer.fileno(), check=True)

        threading.Thread(target=serve, daemon=True).start()
        run(1, f"{consumer} </dev/tcp/node1/{server.getsockname()[1]}")


def set_aside(options=""):
    return json.loads(run(0, f"{TOOL} set-aside --json {options}"))


def kept():
    return {entry["role"]: entry for entry in set_aside()["directories"]}


def prepare(engine):
    for host in (0, 1):
        if engine == "docker":
            run(host, "systemctl start docker")
        elif engine == ROOTLESS:
            run(host, "loginctl enable-linger user && systemctl start user@1000")
    shell(f"rm -rf {STORE}")
    if run(0, f"{engine} images --quiet mounts"):
        return
    shell(f"""{HERE}/make_root.sh /tmp/mounts bash sleep; cd /tmp/mounts; rmdir proc
        mkdir -p link m/{{0..5}}/{{directory,way}}; ln -s m above
        for n in {{0..5}}; do echo old | tee m/$n/{{deleted,stays,way/deleted}} >m/$n/directory/file; ln -s ../m/$n link; done
        tar -c . | {engine} import - mounts &>/dev/null""")
    if engine != "docker":
        pipe(f"{engine} save --quiet mounts", f"{engine} load --quiet")


def root_of(engine, host):
    return "/proc/" + run(host, f"{engine} inspect --format '{{{{.State.Pid}}}}' box") + "/root"


def start(engine, options):
    run(0, f"{engine} run --detach --name box --network none --stop-signal KILL {options} mounts sleep infinity")
    return root_of(engine, 0)


def remove(engine, host):
    run(host, f"{engine} rm --force box && {engine} volume ls --quiet | xargs -r {engine} volume rm")
    run(1 - host, f"{engine} ps --all --quiet --filter label=pmig.fence | xargs -r {engine} rm")


def has_nothing(engine, host):
    until(host, f'test -z "$({containers(engine)}; {engine} volume ls --quiet)"')


def target(engine):
    return f"container:{'podman@user' if engine == ROOTLESS else engine}/box"


def migrate(engine: str, options: str = "") -> dict:
    return try_pmigctl(0, f"migrate {options} {target(engine)} node2 2>/dev/null")[1]


def moves(engine: str, options: str = "") -> None:
    report = migrate(engine, options)
    assert "error" not in report and "container-remains" not in codes(report), report


def look(host, directory):
    """Returns all that a program can see of the files, but inode numbers and the times of directories."""
    each = "find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex"
    listing = "find . -printf '%p %y %m %U %G %l' \\( -type f -printf ' %s %n %T@' -o -true \\) -printf '\\n' | sort"
    return run(host, f"cd {directory} && ({listing}; find . -type f -exec cksum {{}} + | sort; {each}) | cat -v").splitlines()


def assert_same(before, after):
    assert before == after, sorted(set(before) ^ set(after))


def volume_moves_and_is_kept():
    prepare("podman")
    Path(start("podman", "--volume data:/data/"), "data/file").write_text("closed")
    moves("podman")
    assert run(1, "cat /var/lib/containers/storage/volumes/data/_data/file") == "closed"
    entry = kept()["volume data"]
    assert Path(entry["path"], "file").read_text() == "closed" and not Path(entry["origin"]).parent.exists()
    assert entry["expires"] - entry["time"] == 7 * 24 * 3600
    remove("podman", 1)


def mount_option(kind, name, point):
    if kind == "bind":
        shell(f"mkdir -p /srv/binds/{name}; echo {name} >/srv/binds/{name}/file")
    return {
        "named": f"--volume {name}:{point}",
        "anonymous": f"--volume {point}",
        "mount": f"--mount type=volume,source={name},target={point}",
        "tmpfs": f"--tmpfs {point}",
        "bind": f"--volume /srv/binds/{name}:{point}",
    }[kind]


def random_container(engine, rng, is_hazardous):
    """Starts a container with each kind of mount and each spelling, and returns its root directory."""
    shell("rm -rf /srv/binds; mkdir -p /srv/binds")
    options, filled = [], ["m"]
    for index, (kind, spelling) in enumerate(zip(rng.sample(KINDS, 6), rng.sample(SPELLINGS, 6), strict=True)):
        options.append(mount_option(kind, f"outer{index}", spelling.format(index)))
        if kind == "bind":
            continue
        filled.append(f"m/{index}")
        if kind == "named":
            volume, inner = index, rng.choice(KINDS)
            options.append(mount_option(inner, f"inner{index}", f"/m/{index}/way/inner"))
            filled += [f"m/{index}/way/inner"] * (inner != "bind")
    hazards = [
        (f"--volume outer{volume}:/m/twice", "echo 1 >m/twice/file"),
        ("", f"ln m/{volume}/stays m/{volume}/linked"),
        ("--volume /srv/binds:/m/host", "echo 1 >/srv/binds/late"),
    ]
    option, hazard = rng.choice(hazards) if is_hazardous else ("", "")
    run(1, "rm -rf /srv/binds")
    print("mounts:", *options, option, hazard, flush=True)
    root = start(engine, " ".join([*options, option]))
    script = ""
    for directory in filled:
        files = (text.format(n=rng.randrange(10**6), id=rng.randrange(1, 1000)) for text in rng.sample(FILES, 6))
        script += f"cd {root}/{directory}; rm -f deleted way/deleted; {'; '.join(files)}\n"
    shell(f"{script}cd {root}; {hazard}")
    return root


def random_mounts(engine, seed=1, rounds=2):
    """Every other container has a file with two names."""
    prepare(engine)
    rng = random.Random(f"{engine} {seed}")
    for number in range(rounds):
        is_hazardous = number % 2 == 1
        before = look(0, random_container(engine, rng, is_hazardous) + "/m")
        moves(engine)
        assert_same(before, look(1, root_of(engine, 1) + "/m"))
        has_nothing(engine, 0)
        remove(engine, 1)


def partial_volumes_are_refused():
    prepare("podman")
    for options in ("--mount type=volume,source=data,target=/data,subpath=/part", "--volume data:/data:O", "--volume /srv/lower:/data:O"):
        run(0, "podman volume create data; mkdir -p /srv/lower /var/lib/containers/storage/volumes/data/_data/part")
        file = Path(start("podman", options), "data/file")
        file.write_text("stays")
        for command in ("migrate container:podman/box node2", "checkpoint --stop container:podman/box /var/tmp/box.pmig"):
            code, text = ask("run", 0, f"{TOOL} --json {command}")
            assert code != 0 and ("its volume data" in text or "/data (overlay)" in text), text
        assert file.read_text() == "stays"
        remove("podman", 0)


def bind_mounts_arrive():
    prepare("docker")
    shell("mkdir -p /srv/site; echo page >/srv/site/index")
    run(1, "rm -rf /srv/site")
    start("docker", "--init --volume /srv/site:/data --volume /etc/machine-id:/id:ro --volume /etc/passwd:/users:ro")
    moves("docker")
    assert run(1, f"cat {root_of('docker', 1)}/data/index") == "page"
    assert not Path("/srv/site/index").exists()
    saved = "/var/tmp/site.pmig"
    run(1, f"{TOOL} checkpoint --stop container:docker/box {saved} && echo other >/srv/site/index")
    code, text = ask("run", 1, f"{TOOL} restore --detach {saved}")
    assert code != 0 and "[mount-differs]" in text, text
    run(1, f"echo page >/srv/site/index; {TOOL} restore --detach {saved} && rm {saved}")
    run(1, "cd /srv/site; mkdir -m 750 part; echo more >part/file; setfattr -n user.tag -v 1 part/file; chown -R 7:8 .")
    before = look(1, "/srv/site")
    run(1, f"{TOOL} checkpoint --stop --with-data container:docker/box {saved}")
    code, text = ask("run", 1, f"{TOOL} restore --detach --overwrite {saved}")
    assert code != 0 and "[data-mixed]" in text, text
    run(1, f"mv /srv/site /srv/renamed && mkdir /srv/site && {TOOL} restore --detach {saved} && rm {saved}")
    for directory in ("/srv/renamed", "/srv/site", f"{root_of('docker', 1)}/data"):
        assert_same(before, look(1, directory))
    run(1, "rm -r /srv/renamed")
    remove("docker", 1)


def move_from(source: int, options: str = "") -> dict:
    _, report = try_pmigctl(source, f"migrate {options} container:docker/box node{2 - source} 2>/dev/null")
    assert "error" not in report and "container-remains" not in codes(report), report
    has_nothing("docker", source)
    return report


def data_goes_there_and_back() -> None:
    """Its health check runs most of the time."""
    prepare("docker")
    for host in (0, 1):
        run(host, "rm -rf /srv/app; mkdir -p /srv/app")
    mounts = "--volume /srv/app:/m/0 --volume data:/m/1 --volume data:/m/2 --volume /data"
    root = start("docker", f"{mounts} --health-cmd 'sleep 5' --health-interval 2s")
    shell(f"cd {root}; for n in 0 1 3; do echo $n >m/$n/one; ln m/$n/one m/$n/two; done")
    for number in range(IDLE_FILES):
        Path(root, f"data/{number}").write_text("x")
    log = "$(docker inspect --format '{{.LogPath}}' box)"
    # A rotated file that is too large for a message.
    log_sum = run(0, f"echo oldest >{log}.1 && truncate -s 260M {log}.1 && cksum <{log}.1")
    for source in (0, 1):
        before = look(source, f"{root}/m")
        until(source, 'pgrep -fx "sleep 5"')
        downtime_us = move_from(source)["downtime_us"]
        print("downtime_us:", downtime_us, flush=True)
        assert downtime_us < MAX_DOWNTIME_US
        if source == 0:
            assert run(1, f"cksum <{log}.1 && rm {log}.1") == log_sum
        root = root_of("docker", 1 - source)
        assert_same(before, look(1 - source, f"{root}/m"))
        assert run(1 - source, f"cd {root}/data && cat * | wc -c") == str(IDLE_FILES)
        run(1 - source, f"cd {root}/m && echo more | tee -a [013]/one && cmp 0/one /srv/app/two && cmp 1/one 2/two && cmp 3/one 3/two")
        run(source, "test ! -e /srv/app/one")
        until(1 - source, 'docker ps | grep -F "(healthy)"')
    remove("docker", 0)


def containerd_store() -> None:
    """It also returns to each host, with an image that has no /proc. Its writable layer is large from the second move on."""
    settings, mac = json.dumps({"features": {"containerd-snapshotter": True}}), "02:00:00:00:00:07"
    for host in (0, 1):
        run(host, f"mkdir -p /etc/docker; echo '{settings}' >/etc/docker/daemon.json; systemctl restart docker")
        assert run(host, "docker info --format '{{.Driver}}'") == "overlayfs"
    prepare("docker")
    run(0, f"docker run --detach --name box --mac-address {mac} --stop-signal KILL mounts sleep infinity")
    root = root_of("docker", 0)
    shell(f"cd {root}/m; printf layer >file; rm 0/deleted")
    before = look(0, f"{root}/m")
    for source in (0, 1, 0):
        is_large = ask("run", source, f"test -e {root}/tmp/300")[0] == 0
        assert ("data-moves" in codes(move_from(source))) == is_large
        root = root_of("docker", 1 - source)
        run(1 - source, f"touch {root}/tmp/{{1..300}}")
        assert_same(before, look(1 - source, f"{root}/m"))
        assert run(1 - source, f"cat {root}/sys/class/net/eth0/address") == mac
        assert run(1 - source, f"cat {root}/proc/1/comm") == "sleep"
    assert Path(kept()["writable layer"]["path"], "m/file").read_text() == "layer"
    remove("docker", 1)


def newest_docker() -> None:
    programs = "bin/{containerd,containerd-shim-runc-v2,ctr,docker} sbin/{dockerd,docker-proxy,runc}"
    for host in (0, 1):
        run(host, "systemctl stop docker.socket docker containerd")
        run(host, f"cd /pmig/extras/docker/usr && cp --parents --remove-destination {programs} /usr")
    containerd_store()
    version = run(1, "docker version --format '{{.Server.Version}}'")
    assert int(version.split(".")[0]) > 26, version
    print("RESULT Docker", version)


def start_with_files(engine, options):
    """Returns the files that must be kept: one in the layer and one in each of two volumes."""
    root = start(engine, f"{options} --volume data:/data --volume /tmp")
    owner = Path(root).stat()
    files = {"file": "layer", "data/file": "named", "tmp/file": "anonymous"}
    script = "; ".join(f"printf {text} >{path}" for path, text in files.items()) + "; setfattr -n user.note -v 1 data"
    # The host's root has no ID on the file systems of a rootless container.
    shell(f"cd {root}; chmod u+w .; setpriv --reuid {owner.st_uid} --regid {owner.st_gid} --clear-groups sh -ec '{script}'")
    return sorted(files.values())


def kept_files():
    return sorted(Path(entry["path"], "file").read_text() for entry in set_aside()["directories"])


def self_removing_container_is_kept(engine):
    prepare(engine)
    files = start_with_files(engine, "--rm")
    root = root_of(engine, 0)
    before = look(0, f"{root}/data")
    edits = {"hosts": "10.1.2.3 far", "hostname": "edited"}
    # podman generates no resolv.conf without a network.
    if engine == "docker":
        edits["resolv.conf"] = "nameserver 198.51.100.53"
    for name, text in edits.items():
        Path(root, "etc", name).write_text(text)
    moves(engine)
    assert {name: run(1, f"cat {root_of(engine, 1)}/etc/{name}") for name in edits} == edits
    assert_same(before, look(1, root_of(engine, 1) + "/data"))
    has_nothing(engine, 0)
    assert kept_files() == files
    volume = kept()["volume data"]
    assert volume["id"] in run(0, f"{TOOL} set-aside")
    assert ask("run", 0, f"{TOOL} set-aside --restore {volume['id']}")[0] != 0
    run(0, f"{engine} volume create data")
    assert_same(before, look(0, set_aside(f"--restore {volume['id']}")["to"]))
    assert len(set_aside("--remove " + " ".join(entry["id"] for entry in kept().values()))["removed"]) == 2
    assert not list(Path(STORE).iterdir())
    run(0, f"{engine} volume rm data")
    remove(engine, 1)


def nothing_is_deleted_without_a_store():
    prepare("docker")
    Path(STORE).touch()
    start_with_files("docker", "--restart always")
    assert "container-remains" in codes(report := migrate("docker")) and "error" not in report, report
    remains = run(0, "docker ps --all --quiet --filter name=box-pmig-remains-")
    run(0, f"docker wait {remains}")
    code, text = ask("run", 0, "docker start box")
    assert code != 0 and "moved-by-pmig" in text, text
    code, text = ask("run", 0, f"docker start {remains}")
    assert code != 0 and "proc" in text, text
    assert run(0, f"for path in / /tmp /data; do docker cp {remains}:$path/file - | tar -xO; done") == "layeranonymousnamed"
    assert run(0, "docker inspect --format '{{.HostConfig.RestartPolicy.Name}}' " + remains) == "no"
    run(0, f"docker rm {remains}")
    for host in (0, 1):
        remove("docker", host)
    # This one stays frozen, and the next agent completes its removal.
    files = start_with_files("docker", "--rm")
    code, text = ask("run", 0, f"rm -f /var/tmp/box.pmig; {TOOL} --json checkpoint --stop container:docker/box /var/tmp/box.pmig")
    assert code != 0 and "stays frozen" in text, text
    run(0, f"systemctl kill --kill-whom=main --signal=KILL pmig-agent; rm {STORE}; systemctl start pmig-agent")
    has_nothing("docker", 0)
    assert kept_files() == files
    until(0, "docker ps --all --quiet --filter label=pmig.fence | grep -q .")
    remove("docker", 0)


def root_file_system_is_kept(engine):
    directory = {"lxc": "/var/lib/lxc/box", "incus": "/var/lib/incus/containers/box"}[engine]
    fill = f"""rm -rf {STORE}; {HERE}/make_root.sh {directory}/rootfs bash sleep; cd {directory}/rootfs; printf root >file
        mkdir sbin; printf '#!/bin/sh\\nexec /bin/sleep infinity' >sbin/init; chmod +x sbin/init"""
    shell("mkdir -p /srv/bound; printf bound >/srv/bound/file")
    if engine == "lxc":
        config = f"lxc.include = /usr/share/lxc/config/common.conf\nlxc.net.0.type = empty\nlxc.rootfs.path = dir:{directory}/rootfs"
        config += "\nlxc.apparmor.profile = generated\nlxc.mount.entry = /srv/bound data none bind 0 0"
        shell(f"{fill}; echo '{config}' >../config")
        run(0, "lxc-start box")
    else:
        for host in (0, 1):
            run(host, "systemctl start incus; incus storage create pool dir; incus profile device add default root disk path=/ pool=pool")
        run(0, "incus create --quiet --empty box </dev/null && incus config device add box bound disk source=/srv/bound path=/data")
        shell(fill)
        run(0, "incus start box")
    if engine == "lxc":
        text = run(0, f"{TOOL} --json checkpoint container:lxc/box /var/tmp/lxc.pmig && rm /var/tmp/lxc.pmig")
        assert "data-unsaved" in text and "/srv/bound (a bind mount)" in text, text
    # Only a replica has this flag.
    run(0, f"chattr +d {directory}/rootfs/file")
    moves(engine)
    assert "No_Dump" in run(1, f"lsattr -l {directory}/rootfs/file")
    assert not Path(directory).exists() and not Path("/srv/bound").exists()
    assert run(1, "cat /srv/bound/file /proc/$(pgrep -fx '/bin/sleep infinity')/root/data/file") == "boundbound"
    set_aside(f"--restore {kept()['root file system']['id']} " + ("" if engine == "lxc" else "--to /var/tmp/rootfs"))
    assert Path(directory if engine == "lxc" else "/var/tmp", "rootfs/file").read_text() == "root"
    shell(f"rm -rf {directory} /var/tmp/rootfs")
    run(1, "lxc-destroy --force box" if engine == "lxc" else "incus delete --force box")
    run(1, "rm -r /srv/bound")


if __name__ == "__main__":
    simple = (volume_moves_and_is_kept, partial_volumes_are_refused, bind_mounts_arrive, nothing_is_deleted_without_a_store)
    main(
        {scenario.__name__: scenario for scenario in (*simple, data_goes_there_and_back, containerd_store, newest_docker)}
        | {f"{engine}_random_mounts": functools.partial(random_mounts, engine) for engine in ("docker", "podman")}
        | {f"{engine}_root_is_kept": functools.partial(root_file_system_is_kept, engine) for engine in ("lxc", "incus")}
        | {
            f"{name}_rm_is_kept": functools.partial(self_removing_container_is_kept, engine)
            for name, engine in (("docker", "docker"), ("podman", "podman"), ("rootless", ROOTLESS))
        }
    )
