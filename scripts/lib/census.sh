# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# PMIG_CACHE/census-guest: the files of guest.sh with more of Debian's daemons, which only the census needs. Source
# common.sh, chroot.sh, debian.sh and base.sh first; the ordinary guest must be there.

CENSUS_PACKAGES=(
	apache2 at beanstalkd cron docker-registry dovecot-imapd etcd-client etcd-server influxdb influxdb-client knot
	ldap-utils libfcgi-bin lighttpd mosquitto mosquitto-clients php-fpm php-mysql postfix prometheus prometheus-alertmanager
	radicale rrdcached rrdtool samba slapd smbclient squid supervisor tftpd-hpa tomcat10 unbound vsftpd
)

census_key() {
	{
		readlink "$PMIG_CACHE/guest"
		cat "$PMIG_REPO/scripts/lib/census.sh"
	} | sha256sum | cut -c 1-12
}

# census_build makes these guest files unless they are there. Call it under the census lock.
census_build() {
	local dest
	dest=$PMIG_CACHE/census-guest-$(census_key)
	if [ ! -d "$dest" ]; then
		step "making the root file system of the census guests"
		rm -rf "$dest.new"
		cp -a "$PMIG_CACHE/guest/." "$dest.new"
		mkdir "$dest.new/root"
		# The mount ends with its namespace, whatever happens.
		# shellcheck disable=SC2016 # the inner shell expands
		unshare --mount --uts bash -c '. "$1/scripts/lib/common.sh" && in_new_shell census_install "$2"' \
			census_build "$PMIG_REPO" "$dest.new"
		rmdir "$dest.new/root"
		mv "$dest.new" "$dest"
	fi
	ln -sfnT "${dest##*/}" "$PMIG_CACHE/census-guest"
}

# census_boot_files ROOT lists what systemd starts at boot, or converts at each daemon-reload.
census_boot_files() {
	printf '%s\n' "$1"/etc/systemd/system/*.wants/* "$1"/etc/init.d/* "$1"/etc/rc?.d/*
}

# census_install DIRECTORY installs the daemons in its image. It needs mount and UTS namespaces of its own.
census_install() {
	local root=$1/root boot_files generator
	mount -o loop,nobarrier "$1/root.ext4" "$root"
	# Packages write the host name into their configuration.
	hostname --file "$root/etc/hostname"
	boot_files=$(census_boot_files "$root")
	cp -a "$root"/etc/{hosts,machine-id,resolv.conf} "$1/"
	printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
	chmod +x "$root/usr/sbin/policy-rc.d"
	chroot_run "$root" -- debconf-set-selections <<-'END'
		postfix postfix/main_mailer_type select Local only
		postfix postfix/mailname string localhost
		slapd slapd/domain string census.test
		slapd slapd/password1 password census
		slapd slapd/password2 password census
	END
	chroot_update "$root"
	chroot_install "$root" "${CENSUS_PACKAGES[@]}"

	census_boot_files "$root" | grep -vxF "$boot_files" | xargs -d '\n' rm
	for generator in "$root"/usr/lib/systemd/system-generators/postfix*; do
		[ ! -e "$generator" ] || ln -sf /dev/null "$root/etc/systemd/system-generators/${generator##*/}"
	done
	mv "$1"/{hosts,machine-id,resolv.conf} "$root/etc/"
	rm -rf "$root/usr/sbin/policy-rc.d" "$root/etc/apt/apt.conf.d/90pmig-host" "$root"/var/cache/apt/{*.bin,archives/*.deb} \
		"$root"/var/lib/apt/lists/*
	umount "$root"
}
