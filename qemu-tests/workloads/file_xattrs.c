/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Extended attributes, an access control list and capabilities of a file that has a name (dir=PATH), of one that was
 * deleted, of a memory file. long=1 gives the memory file an attribute that is too long to travel.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/xattr.h>

enum { LONG = 40000 };

struct attribute {
	const char *name;
	const unsigned char *value;
	size_t length;
	bool on_disk;
};

/* Version 2: owner, user 33, group, mask, others (include/uapi/linux/posix_acl_xattr.h). */
static const unsigned char acl[] = {
	2, 0, 0, 0,
	1, 0, 6, 0, 0xff, 0xff, 0xff, 0xff,
	2, 0, 5, 0, 33, 0, 0, 0,
	4, 0, 4, 0, 0xff, 0xff, 0xff, 0xff,
	0x10, 0, 5, 0, 0xff, 0xff, 0xff, 0xff,
	0x20, 0, 0, 0, 0xff, 0xff, 0xff, 0xff,
};

/* Version 2, effective: CAP_NET_BIND_SERVICE (include/uapi/linux/capability.h). */
static const unsigned char capability[] = { 1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0 };

static const struct attribute all[] = {
	{ "user.note", (const unsigned char *)"a note", 6, false },
	{ "user.empty", (const unsigned char *)"", 0, false },
	{ "user.binary", (const unsigned char *)"\0\1\xff\n", 4, false },
	{ "trusted.own", (const unsigned char *)"root's", 6, false },
	{ "system.posix_acl_access", acl, sizeof(acl), true },
	{ "security.capability", capability, sizeof(capability), true },
};

static void give(int fd, bool on_disk)
{
	for (size_t i = 0; i < sizeof(all) / sizeof(all[0]); i++)
		if (on_disk || !all[i].on_disk)
			CHECK(!fsetxattr(fd, all[i].name, all[i].value, all[i].length, 0), "set %s: %s", all[i].name,
			      strerror(errno));
}

static void expect(const char *what, int fd, bool on_disk)
{
	char value[256];
	struct stat st;

	for (size_t i = 0; i < sizeof(all) / sizeof(all[0]); i++) {
		ssize_t length;

		if (!on_disk && all[i].on_disk)
			continue;
		length = fgetxattr(fd, all[i].name, value, sizeof(value));
		CHECK(length == (ssize_t)all[i].length && !memcmp(value, all[i].value, length),
		      "%s: %s has changed (%zd: %s)", what, all[i].name, length, length < 0 ? strerror(errno) : "");
	}
	CHECK_CALL("fstat", fstat(fd, &st));
	if (on_disk)
		CHECK_EQUAL(what, st.st_mode & 0777, 0650);
	CHECK_EQUAL("owner", st.st_uid, 33);
}

int main(int argc, char **argv)
{
	char path[PATH_MAX + 32], gone_path[PATH_MAX + 64];
	int named, gone, memory;
	unsigned long turns = 0;

	check_begin(argc, argv, "file_xattrs");
	snprintf(path, sizeof(path), "%s/attributes", check_option("dir", "/root"));
	snprintf(gone_path, sizeof(gone_path), "%s.gone", path);
	named = CHECK_CALL(path, open(path, O_RDWR | O_CREAT | O_TRUNC, 0640));
	gone = CHECK_CALL(gone_path, open(gone_path, O_RDWR | O_CREAT | O_TRUNC, 0640));
	unlink(gone_path);
	memory = CHECK_CALL("memfd_create", memfd_create("attributes", 0));
	for (int i = 0; i < 3; i++) {
		int fd = (int[]){ named, gone, memory }[i];

		CHECK_EQUAL("write", write(fd, "content", 7), 7);
		CHECK_CALL("fchown", fchown(fd, 33, 33));
		give(fd, fd != memory);
	}
	if (check_number("long", 0)) {
		static char value[LONG];

		memset(value, 'x', sizeof(value));
		CHECK_CALL("fsetxattr", fsetxattr(memory, "user.long", value, sizeof(value), 0));
	}
	check_ready();
	while (!check_turn()) {
		expect("named", named, true);
		expect("deleted", gone, true);
		expect("memory", memory, false);
		turns++;
	}
	check_done(turns);
}
