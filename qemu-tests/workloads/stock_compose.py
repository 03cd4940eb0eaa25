#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""A Compose project is drained and recalled."""

import json
from pathlib import Path

from home_harness import HERE, TOOL, ask, main, run, until
from stock_volumes import has_nothing, shell

PROJECT = Path("/srv/shop")
COMPOSE = f"env -C {PROJECT} docker compose"
# It never reconnects, and exits if an answer is missing.
WORKER = """exec 3<>/dev/tcp/redis/6379
while echo INCR count >&3 && read -r answer <&3; do echo "${answer//[^0-9]/}" >>/data/answers; sleep 0.5; done"""
COMMON = {"image": "${IMAGE}", "stop_signal": "SIGKILL"}
SERVICES = {
    "redis": COMMON | {"command": "redis-server --protected-mode no --dir /data", "volumes": ["db:/data"]},
    "worker": COMMON | {"command": "bash /data/worker", "volumes": ["./work:/data", "db:/db"]},
}


def identity(host: int) -> str:
    networks = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.MacAddress}} {{.Aliases}}{{end}}"
    return run(host, f"docker inspect --format '{networks}' shop-redis-1 shop-worker-1")


def works_on(host: int) -> None:
    path = PROJECT / "work/answers"
    until(host, f"test $(wc -l <{path}) -gt {run(host, f'wc -l <{path}')}")
    answers = run(host, f"cat {path}").split()
    assert answers == [str(number + 1) for number in range(len(answers))], answers
    ids = run(host, f"{COMPOSE} ps --quiet").split()
    run(host, f"{COMPOSE} up --detach")
    assert len(ids) == 2 and sorted(run(host, "docker ps --all --quiet --no-trunc").split()) == sorted(ids)
    run(host, f"docker exec shop-worker-1 bash -c 'printf {host} >>/db/visits'")
    # The name comes from dockerd's resolver.
    run(host, "docker exec shop-worker-1 bash -c ': </dev/tcp/redis/6379'")
    has_nothing("docker", 1 - host)


def second_copy_blocks_the_recall() -> None:
    name, file = "shop-redis-1", "/var/lib/docker/volumes/shop_db/_data/visits"
    run(0, f"docker rm {name} && docker run --detach --name {name} --network none --volume shop_db:/data shop sleep infinity")
    run(0, f"printf second >{file}")
    conflicts = json.loads(run(0, f"{TOOL} status --json"))["conflicts"]
    assert conflicts == [{"workload": f"container:docker/{name}", "host": "node2"}], conflicts
    assert "a second copy runs here" in ask("run", 0, f"{TOOL} doctor --json")[1]
    code, text = ask("run", 0, f"{TOOL} undrain --recall")
    assert code != 0 and "container-taken" in text, text
    assert [run(host, f"cat {file}") for host in (0, 1)] == ["second", "1"]
    run(0, f"docker rm --force {name} && docker volume rm shop_db")


def drain_and_recall() -> None:
    for host in (0, 1):
        run(host, "systemctl start docker")
    shell(f"{HERE}/make_root.sh /tmp/shop bash sleep redis-server; tar -cC /tmp/shop . | docker import - shop >/dev/null")
    (PROJECT / "work").mkdir(parents=True)
    (PROJECT / "work/worker").write_text(WORKER)
    (PROJECT / ".env").write_text("IMAGE=shop\n")
    (PROJECT / "compose.yaml").write_text(json.dumps({"services": SERVICES, "volumes": {"db": {}}}))
    run(0, f"{COMPOSE} up --detach redis")
    until(0, "docker logs shop-redis-1 | grep -q Ready")
    run(0, f"{COMPOSE} up --detach")
    until(0, f"test -s {PROJECT}/work/answers")
    before = identity(0)

    subnet = run(0, "docker network inspect --format '{{(index .IPAM.Config 0).Subnet}}' shop_default")
    run(1, f"docker network create --subnet {subnet} other")
    code, text = ask("run", 0, f"{TOOL} migrate --dry-run --json compose:shop node2")
    assert code != 0 and "subnet-taken" in text, text
    run(1, "docker network rm other")

    for command, host in (("drain --temporary --to node2", 1), ("undrain --recall", 0)):
        run(0, f"{TOOL} {command}")
        works_on(host)
        assert identity(host) == before
        if host == 1:
            second_copy_blocks_the_recall()
    assert run(0, "cat /var/lib/docker/volumes/shop_db/_data/visits") == "10"
    run(0, f"{COMPOSE} down --volumes")
    assert run(1, "docker ps --all --quiet") == ""
    for host in (0, 1):
        has_nothing("docker", host)
        until(host, 'test -z "$(docker network ls --quiet --filter type=custom)"')


if __name__ == "__main__":
    main({"drain_and_recall": drain_and_recall})
