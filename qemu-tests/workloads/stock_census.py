#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0
"""The census of stock_data.py, for the daemons of scripts/lib/census.sh."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from home_harness import PATIENCE, main, run, until
from stock_data import EXTRAS, Daemon, census

CURL = "curl -sSf"
PHP_VERSION = "8.4"
PHP_SCRIPT = "/usr/local/lib/census.php"
PHP_SOURCE = '<?php session_start(); $_SESSION += $_GET; echo implode(" ", array_keys($_SESSION));'
FASTCGI = (
    f"REQUEST_METHOD=GET SCRIPT_FILENAME={PHP_SCRIPT} HTTP_COOKIE=PHPSESSID=census"
    f" cgi-fcgi -bind -connect /run/php/php{PHP_VERSION}-fpm.sock </dev/null"
)
METRICS = "/var/lib/prometheus/metrics2"
PROMQL = f"{CURL} localhost:9090/api/v1/query -d"
LDAP_BASE = "dc=census,dc=test"
LDAP_LOGIN = f"-x -H ldap://localhost -D cn=admin,{LDAP_BASE} -w census"
IMAP = f"{CURL} -u user:census imap://localhost/INBOX"
SHARE = "/srv/samba/census"
SMBCLIENT = "smbclient //localhost/census -U user%census -c"
FTP_SETTINGS = "anonymous_enable=YES write_enable=YES anon_upload_enable=YES anon_other_write_enable=YES anon_umask=022"
ETCDCTL = f"etcdctl --dial-timeout {PATIENCE}s --command-timeout {PATIENCE}s"
CALENDARS = f"{CURL} -u user:census localhost:5232/user/"
BLOBS = "localhost:5000/v2/census/blobs"
AMTOOL = "amtool --alertmanager.url=http://localhost:9093"
RRD = "--daemon unix:/run/rrdcached.sock /var/lib/rrdcached/db/census.rrd"
ORIGIN = "127.0.0.1:8099"
THROUGH_SQUID = f"{CURL} --proxy localhost:3128 {ORIGIN}/census -H"


def listens(port: int) -> str:
    return f"ss -Hltn sport {port} | grep -q ."


def eventually(condition: str) -> str:
    return f"timeout {PATIENCE} bash -c {shlex.quote(f'until {condition}; do sleep 0.5; done')}"


def beanstalkd_request(lines: str) -> str:
    return rf'exec 3<>/dev/tcp/127.0.0.1/11300 && printf "{lines}\r\nquit\r\n" >&3 && cat <&3'


@contextmanager
def with_log(log: str, request: str, source: int) -> Iterator[None]:
    """Each host keeps its lines, and a request that contains `$word` is logged where the daemon runs."""

    def is_logged(host: int) -> None:
        word = f"logged-{source}-{host}"
        run(host, f"word={word}; {request}")
        until(host, f"grep -qF {word} {log}")

    is_logged(source)
    # The destination of the first move may have no log yet.
    before = [run(host, f"test ! -e {log} || cat {log}") for host in (0, 1)]
    yield
    is_logged(1 - source)
    for host in (0, 1):
        after = run(host, f"cat {log}")
        assert after.startswith(before[host]), (before[host], after)


def web_server(unit: str) -> Daemon:
    return Daemon(
        unit=unit,
        directory="/var/www/html",
        ready=listens(80),
        initialize="chown www-data /var/www/html",
        store="echo $word >>/var/www/html/census && export word && " + eventually(f"{CURL} localhost/census | grep $word"),
        fetch=f"{CURL} localhost/census",
        remove="rm -f /var/www/html/census && chown root /var/www/html",
    )


CENSUS = {
    # The recipient answers EX_TEMPFAIL. Queue IDs are not compared: at a start, postsuper renames files for their inodes.
    "postfix": Daemon(
        unit="postfix",
        directory="/var/spool/postfix",
        install="""echo '"|exit 75"' >/home/user/.forward""",
        ready=f"{listens(25)} && ! pgrep -x postsuper",
        store=f"echo $word | sendmail user@localhost && {eventually('postqueue -j | grep -w deferred')} && postsuper -h ALL",
        fetch=r"""postqueue -j | grep -oP '"queue_id": "\K\w+' | xargs postcat -bq | sort""",
        check="postfix check && postsuper -d ALL",
        remove="rm /home/user/.forward",
    ),
    "influxdb": Daemon(
        unit="influxdb",
        directory="/var/lib/influxdb",
        ready=f"{CURL} localhost:8086/ping",
        initialize="influx -execute 'create database census'",
        store='influx -database census -execute "insert words,word=$word value=1"',
        fetch="influx -database census -execute 'select * from words'",
        check="influx -execute 'drop database census'",
    ),
    "php-fpm": Daemon(
        unit=f"php{PHP_VERSION}-fpm",
        directory="/var/lib/php/sessions",
        install=f"echo '{PHP_SOURCE}' >{PHP_SCRIPT}",
        store=f"QUERY_STRING=$word {FASTCGI}",
        fetch=FASTCGI,
        remove=f"rm -f {PHP_SCRIPT} /var/lib/php/sessions/sess_census",
        regenerated="/var/lib/dpkg/alternatives/php-fpm.sock",
    ),
    "apache": replace(
        web_server("apache2"),
        around_move=partial(with_log, "/var/log/apache2/access.log", f"{CURL} localhost/census?$word"),
    ),
    "mosquitto": Daemon(
        unit="mosquitto",
        directory="/var/lib/mosquitto",
        store="mosquitto_pub --retain --qos 1 -t census -m $word",
        fetch=f"mosquitto_sub -t census -C 1 -W {PATIENCE}",
        remove="rm -f /var/lib/mosquitto/mosquitto.db",
        around_move=partial(with_log, "/var/log/mosquitto/mosquitto.log", "mosquitto_pub --id $word -t log -n"),
    ),
    # As packaged, it caches in memory. An old file stays fresh for long, and its origin is gone when it is fetched.
    "squid": Daemon(
        unit="squid",
        directory=None,
        # Each stop would wait for 30 seconds.
        install="echo shutdown_lifetime 0 seconds >/etc/squid/conf.d/census.conf",
        ready=listens(3128),
        store="cd $(mktemp -d) && echo $word >census && touch -d '1 year ago' census"
        f" && {{ busybox httpd -f -p {ORIGIN} & }} && trap 'kill $!; rm -r $PWD' EXIT"
        f" && {eventually(f'{CURL} {ORIGIN}/census')} && {THROUGH_SQUID} 'Cache-Control: no-cache'",
        fetch=f"{THROUGH_SQUID} 'Cache-Control: only-if-cached'",
        remove="rm /etc/squid/conf.d/census.conf",
        around_move=partial(
            with_log, "/var/log/squid/access.log", f"curl -sS --proxy localhost:3128 -H 'Cache-Control: only-if-cached' {ORIGIN}/$word"
        ),
    ),
    # It stores only what it scrapes from itself. Each word stands for a time between two scrapes.
    "prometheus": Daemon(
        unit="prometheus",
        directory=METRICS,
        ready=f"{CURL} localhost:9090/-/ready",
        store="for scrape in 1 2; do export now=$EPOCHREALTIME; "
        + eventually(rf'{PROMQL} "query=timestamp(up{{job=\"prometheus\"}})>$now" | grep value')
        + f" || exit; done; echo $word $now >>{METRICS}/census",
        fetch=f"while read -r word time; do {PROMQL} 'query=scrape_duration_seconds{{job=\"prometheus\"}}' -d time=$time"
        f" | grep value && echo $word || exit; done <{METRICS}/census",
        remove=f"rm -rf {METRICS}/*",
    ),
    "slapd": Daemon(
        unit="slapd",
        directory="/var/lib/ldap",
        ready=listens(389),
        store=rf'printf "dn: ou=$word,{LDAP_BASE}\nobjectClass: organizationalUnit\n" | ldapadd {LDAP_LOGIN}',
        fetch=f"ldapsearch {LDAP_LOGIN} -LLL -b {LDAP_BASE} ou",
        check=f"ldapdelete {LDAP_LOGIN} ou={{outward,homeward}},{LDAP_BASE}",
    ),
    # It keeps the indexes and all folders but INBOX in ~/mail, and its configuration names /home.
    "dovecot": Daemon(
        unit="dovecot",
        doubtful="/home",
        directory="/var/mail",
        install="echo user:census | chpasswd",
        ready=listens(143),
        store=rf'printf "Subject: $word\r\n\r\nText\r\n" >/tmp/mail && {IMAP} -T /tmp/mail && rm /tmp/mail',
        fetch=f"{IMAP} -X 'FETCH 1:* (UID ENVELOPE)'",
        remove="usermod -p '!' user && rm -rf /var/mail/user /home/user/mail",
    ),
    # The packaged shares are read-only. The SIDs of its users depend on its NetBIOS name, by default the host's.
    # nmbd does not run: it binds UDP ports on the host's own address, and so cannot move.
    "samba": Daemon(
        unit="smbd",
        regenerated="/etc/apparmor.d/samba/smbd-shares",
        directory=SHARE,
        install=f"install -d -o user {SHARE} && cp -a /etc/samba/smb.conf /run/smb.conf.packaged"
        rf" && printf '[census]\npath = {SHARE}\nread only = no\n' >>/etc/samba/smb.conf"
        r" && sed -i '/^\[global]/a netbios name = files' /etc/samba/smb.conf",
        ready=listens(445),
        initialize=r"printf 'census\ncensus\n' | smbpasswd -s -a user",
        store=f"echo $word | {SMBCLIENT} 'put - census'",
        fetch=f"{SMBCLIENT} 'get census -' 2>/dev/null",
        check="smbpasswd -x user",
        remove="mv /run/smb.conf.packaged /etc/samba/smb.conf && rm -rf /srv/samba",
    ),
    # As packaged, it has no write-ahead log.
    "beanstalkd": Daemon(
        unit="beanstalkd",
        directory=None,
        ready=listens(11300),
        store=beanstalkd_request(r"put 0 0 60 ${#word}\r\n$word"),
        fetch=beanstalkd_request("peek-ready"),
    ),
    "lighttpd": web_server("lighttpd"),
    # As packaged, it accepts no uploads.
    "vsftpd": Daemon(
        unit="vsftpd",
        directory="/srv/ftp",
        install=rf"cp -a /etc/vsftpd.conf /run/vsftpd.conf.packaged && printf '%s\n' {FTP_SETTINGS} >>/etc/vsftpd.conf",
        ready=listens(21),
        initialize="install -d -o ftp /srv/ftp/incoming",
        store=f"echo $word | {CURL} --append -T - ftp://localhost/incoming/census",
        fetch=f"{CURL} ftp://localhost/incoming/census",
        remove="mv /run/vsftpd.conf.packaged /etc/vsftpd.conf && rm -rf /srv/ftp/incoming",
    ),
    "etcd": Daemon(
        unit="etcd",
        directory="/var/lib/etcd",
        store=f"{ETCDCTL} put census/$word $word",
        fetch=f"{ETCDCTL} get --prefix census/",
        remove="rm -rf /var/lib/etcd/default",
    ),
    "cron": Daemon(
        unit="cron",
        directory="/var/spool/cron",
        store='echo "@yearly echo $word" | crontab -u user -',
        fetch="crontab -u user -l",
        check="crontab -u user -r",
    ),
    "atd": Daemon(
        unit="atd",
        directory="/var/spool/cron/atspool",
        store="echo echo $word | at now + 1 year",
        fetch="atq | cut -f 1 | sort | xargs at -c | grep ^echo",
        check="atq | cut -f 1 | xargs atrm",
    ),
    # As packaged, it has no configuration.
    "rsync": Daemon(
        unit="rsync",
        directory="/srv/rsync",
        install=r"install -d -o nobody /srv/rsync && printf '[census]\npath = /srv/rsync\nread only = no\n' >/etc/rsyncd.conf",
        ready=listens(873),
        store="echo $word >/tmp/word && rsync --remove-source-files /tmp/word localhost::census",
        fetch="rsync localhost::census/word /tmp/word && cat /tmp/word && rm /tmp/word",
        remove="rm -r /etc/rsyncd.conf /srv/rsync",
    ),
    # As packaged, it only overwrites files that all may write.
    "tftpd": Daemon(
        unit="tftpd-hpa",
        directory="/srv/tftp",
        initialize="install -m 666 /dev/null /srv/tftp/census",
        store=f"echo $word | {CURL} -T - tftp://127.0.0.1/census",
        fetch=f"{CURL} tftp://127.0.0.1/census",
        remove="rm -f /srv/tftp/census",
    ),
    # As packaged, it leaves authentication to a web server.
    "radicale": Daemon(
        unit="radicale",
        directory="/var/lib/radicale/collections",
        install=r"mv /etc/radicale/config /run/radicale.packaged && printf '[auth]\ntype = none\n' >/etc/radicale/config"
        " && install -d -o radicale -g radicale /var/lib/radicale/collections",
        ready=listens(5232),
        store=f"{CALENDARS}$word/ -X MKCALENDAR",
        fetch=f"{CALENDARS} -X PROPFIND -H 'Depth: 1' | grep -oE '/user/[a-z]+' | sort -u",
        remove="mv /run/radicale.packaged /etc/radicale/config && rm -rf /var/lib/radicale/collections/*",
    ),
    # As packaged, it has no account to log in with.
    "registry": Daemon(
        unit="docker-registry",
        directory="/var/lib/docker-registry",
        install="sed -i.orig '/^auth:/,/path:/d' /etc/docker/registry/config.yml",
        ready=listens(5000),
        store=f"upload=$({CURL} -X POST -w '%header{{location}}' {BLOBS}/uploads/)"
        f' && echo $word | {CURL} -T - "$upload&digest=sha256:$(echo $word | sha256sum | head -c 64)"',
        fetch=f"for word in outward homeward; do curl -sS {BLOBS}/sha256:$(echo $word | sha256sum | head -c 64); done",
        remove="mv /etc/docker/registry/config.yml{.orig,} && rm -rf /var/lib/docker-registry/docker",
    ),
    "alertmanager": Daemon(
        unit="prometheus-alertmanager",
        directory="/var/lib/prometheus/alertmanager",
        ready=f"{CURL} localhost:9093/-/ready",
        store=f"{AMTOOL} silence add --author census --comment census alertname=$word",
        fetch=f"{AMTOOL} silence query | sort",
        remove="rm -f /var/lib/prometheus/alertmanager/silences",
    ),
    "rrdcached": Daemon(
        unit="rrdcached",
        directory="/var/lib/rrdcached/db",
        install=f"cp {EXTRAS}/etc/init.d/rrdcached /etc/init.d/ && mkdir -p /var/lib/rrdcached/db && systemctl daemon-reload",
        ready="test -S /run/rrdcached.sock",
        store=f"rrdtool create {RRD} DS:$word:GAUGE:600:U:U RRA:LAST:0.5:1:9 && rrdtool update {RRD} N:7",
        fetch=f"rrdtool info {RRD} | grep last_ds",
        remove="rm -f /var/lib/rrdcached/db/census.rrd",
    ),
    # It keeps added records in memory.
    "unbound": Daemon(
        unit="unbound",
        directory=None,
        ready=listens(53),
        store="unbound-control local_data census.test. TXT $word",
        fetch="dig +short @127.0.0.1 census.test TXT",
    ),
    # As packaged, it has no zone.
    "knot": Daemon(
        unit="knot",
        directory="/var/lib/knot",
        install=r"cp -a /etc/knot/knot.conf /run/knot.conf.packaged && printf 'zone:\n  - domain: census.test\n' >>/etc/knot/knot.conf",
        ready="knotc status",
        initialize=r"printf '@ 60 SOA ns admin 1 60 60 60 60\n@ 60 NS ns.test.\n' >/var/lib/knot/census.test.zone"
        " && knotc -b zone-reload census.test",
        store="knotc zone-begin census.test && knotc zone-set census.test @ 60 TXT $word && knotc zone-commit census.test",
        fetch=eventually("knotc zone-read census.test @ SOA &>/dev/null") + " && knotc zone-read census.test @ TXT",
        remove="mv /run/knot.conf.packaged /etc/knot/knot.conf && rm -rf /var/lib/knot/{census.test.zone,journal,timers}",
    ),
}

if __name__ == "__main__":
    main({name: partial(census, daemon) for name, daemon in CENSUS.items()})
