# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# PMIG_CACHE/site-guest: the files of guest.sh with name services, an automounter and SELinux. Source common.sh, chroot.sh,
# debian.sh, base.sh and census.sh first; the ordinary guest must be there.

SITE_PACKAGES=(autofs ldap-utils libnss-sss nscd policycoreutils selinux-policy-default slapd sssd-ldap)
SITE_POLICY=$PMIG_REPO/packaging/pmig.cil

site_key() {
	{
		census_key
		cat "$PMIG_REPO/scripts/lib/site.sh" "$SITE_POLICY"
	} | sha256sum | cut -c 1-12
}

# site_build makes these guest files unless they are there. Call it under the census lock.
site_build() {
	local dest
	dest=$PMIG_CACHE/site-guest-$(site_key)
	if [ ! -d "$dest" ]; then
		step "making the root file system of the site guests"
		rm -rf "$dest.new"
		cp -a "$PMIG_CACHE/guest/." "$dest.new"
		mkdir "$dest.new/root"
		# shellcheck disable=SC2016 # the inner shell expands
		unshare --mount --uts bash -c '. "$1/scripts/lib/common.sh" && in_new_shell site_install "$2"' \
			site_build "$PMIG_REPO" "$dest.new"
		rmdir "$dest.new/root"
		mv "$dest.new" "$dest"
	fi
	ln -sfnT "${dest##*/}" "$PMIG_CACHE/site-guest"
}

# site_install DIRECTORY installs the packages in its image. It needs mount and UTS namespaces of its own.
site_install() {
	local root=$1/root
	# shellcheck disable=SC2034 # census_install reads it
	local CENSUS_PACKAGES=("${SITE_PACKAGES[@]}")
	census_install "$1"
	mount -o loop,nobarrier "$1/root.ext4" "$root"
	# What pmig's postinst and the relabelling at the first boot would do. Both take many minutes in an emulated guest.
	cp "$SITE_POLICY" "$root/tmp/"
	chroot "$root" semodule --noreload --install /tmp/pmig.cil
	mv "$root/tmp/pmig.cil" "$root/etc/selinux/pmig.cil.loaded"
	rm -f "$root/.autorelabel"
	chroot "$root" sh -c 'setfiles -m -F -c /etc/selinux/default/policy/policy.* /etc/selinux/default/contexts/files/file_contexts /'
	umount "$root"
}
