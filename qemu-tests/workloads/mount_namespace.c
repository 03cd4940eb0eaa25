/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Mounts as systemd makes them for a service: a place for files that nobody else sees, with files that are open and
 * others, directories, links and devices; directories that are read-only, hidden, or those of another place. A child sees the
 * same.
 */
#include "check.h"
#include <signal.h>
#include <sys/inotify.h>
#include <sys/mount.h>
#include <sys/statfs.h>
#include <sys/statvfs.h>
#include <sys/sysmacros.h>

enum { TMPFS = 0x01021994, LENGTH = 100000 };

static int file, directory, watch;
static struct timespec changed;

static void mount_as(const char *from, const char *to, const char *kind, unsigned long flags, const char *options)
{
	CHECK(!mount(from, to, kind, flags, options), "mount %s on %s: %s", from, to, strerror(errno));
}

static void read_only(const char *path, unsigned long flags)
{
	mount_as("none", path, NULL, MS_REMOUNT | MS_BIND | MS_RDONLY | flags, NULL);
}

static void write_words(const char *path, uint64_t seed)
{
	int fd = CHECK_CALL("open", open(path, O_WRONLY | O_CREAT, 0640));

	check_write_at(fd, seed, 0, LENGTH / 8 * 8);
	close(fd);
}

static void prepare(void)
{
	struct stat st;

	CHECK_CALL("unshare", unshare(CLONE_NEWNS));
	mount_as("none", "/", NULL, MS_REC | MS_SLAVE, NULL);
	mount_as("none", "/", NULL, MS_REC | MS_SHARED, NULL);
	mount_as("tmpfs", "/mnt", "tmpfs", MS_NOSUID | MS_NODEV, "size=8m,mode=1777");
	CHECK_CALL("mkdir", mkdir("/mnt/a", 0750));
	CHECK_CALL("chown", chown("/mnt/a", 1000, 1001));
	CHECK_CALL("mkdir", mkdir("/mnt/a/usr", 0755));
	CHECK_CALL("mkdir", mkdir("/mnt/empty", 0700));
	CHECK_CALL("symlink", symlink("a/closed", "/mnt/link"));
	CHECK_CALL("mkfifo", mkfifo("/mnt/a/pipe", 0600));
	write_words("/mnt/a/closed", 5);
	write_words("/mnt/open", 6);
	file = CHECK_CALL("open", open("/mnt/open", O_RDWR));
	directory = CHECK_CALL("open", open("/mnt/a", O_RDONLY | O_DIRECTORY));
	CHECK_CALL("chdir", chdir("/mnt/a"));
	watch = CHECK_CALL("inotify_init1", inotify_init1(IN_NONBLOCK));
	CHECK_CALL("inotify_add_watch", inotify_add_watch(watch, "/mnt/a", IN_CREATE));
	CHECK_CALL("stat", stat("/mnt/a/closed", &st));
	changed = st.st_mtim;
	mount_as("/usr", "/mnt/a/usr", NULL, MS_BIND, NULL);
	/* What is mounted in it shall not be seen in /usr. */
	mount_as("none", "/mnt/a/usr", NULL, MS_PRIVATE, NULL);
	mount_as("/etc", "/mnt/a/usr/share", NULL, MS_BIND, NULL);
	mount_as("/etc", "/etc", NULL, MS_BIND, NULL);
	read_only("/etc", MS_NOSUID);
	mount_as("tmpfs", "/home", "tmpfs", 0, "mode=755");
	CHECK_CALL("mknod", mknod("/home/null", S_IFCHR | 0666, makedev(1, 3)));
	read_only("/home", 0);
	mount_as("/proc/sys", "/proc/sys", NULL, MS_BIND, NULL);
	read_only("/proc/sys", MS_NOSUID | MS_NODEV | MS_NOEXEC);
	mount_as("/dev/null", "/proc/kallsyms", NULL, MS_BIND, NULL);
}

static void check_words(const char *path, uint64_t seed)
{
	int fd = open(path, O_RDONLY);

	CHECK(fd >= 0, "%s: %s", path, strerror(errno));
	check_read_at(path, fd, seed, 0, LENGTH / 8 * 8);
	close(fd);
}

static void check_all(void)
{
	struct statfs fs;
	struct stat st;
	char text[64];
	int fd;

	check_words("/mnt/link", 5);
	check_words("/mnt/open", 6);
	check_words("closed", 5);
	CHECK_CALL("stat", stat("/mnt/a/closed", &st));
	CHECK_EQUAL("mode", st.st_mode, S_IFREG | 0640);
	CHECK_EQUAL("changed", st.st_mtim.tv_nsec, changed.tv_nsec);
	CHECK_EQUAL("changed", st.st_mtim.tv_sec, changed.tv_sec);
	CHECK_CALL("stat", stat("/mnt/a", &st));
	CHECK_EQUAL("mode", st.st_mode, S_IFDIR | 0750);
	CHECK_EQUAL("owner", st.st_uid, 1000);
	CHECK_EQUAL("group", st.st_gid, 1001);
	CHECK_CALL("stat", stat("/mnt/a/pipe", &st));
	CHECK_EQUAL("mode", st.st_mode, S_IFIFO | 0600);
	CHECK_EQUAL("rmdir", rmdir("/mnt/empty"), 0);
	CHECK_CALL("mkdir", mkdir("/mnt/empty", 0700));
	CHECK_CALL("fstatat", fstatat(directory, "usr/bin", &st, 0));
	CHECK_CALL("stat", stat("/mnt/a/usr/share/passwd", &st));
	CHECK_EQUAL("stat", stat("/usr/share/passwd", &st), -1);
	CHECK_CALL("statfs", statfs("/mnt", &fs));
	CHECK_EQUAL("file system", fs.f_type, TMPFS);
	CHECK_EQUAL("size", fs.f_blocks * fs.f_bsize, 8 << 20);
	CHECK(fs.f_flags & ST_NOSUID, "the mount has lost its flags: %#lx", (long)fs.f_flags);
	CHECK(open("/etc/new", O_WRONLY | O_CREAT, 0600) == -1 && errno == EROFS, "/etc can be written: %s",
	      strerror(errno));
	CHECK(mkdir("/home/new", 0700) == -1 && errno == EROFS, "/home can be written: %s", strerror(errno));
	CHECK(open("/proc/sys/kernel/ns_last_pid", O_WRONLY) == -1 && errno == EROFS, "/proc/sys can be written: %s",
	      strerror(errno));
	fd = CHECK_CALL("open", open("/proc/kallsyms", O_RDONLY));
	CHECK_EQUAL("hidden", read(fd, text, sizeof(text)), 0);
	close(fd);
	fd = CHECK_CALL("open", open("/home/null", O_RDWR));
	CHECK_EQUAL("read", read(fd, text, 1), 0);
	close(fd);
	/* It goes on with the file that is open, which is the one that it finds. */
	CHECK_EQUAL("pwrite", pwrite(file, "next", 4, LENGTH), 4);
	fd = CHECK_CALL("open", open("/mnt/open", O_RDONLY));
	CHECK_EQUAL("pread", pread(fd, text, 8, LENGTH), 4);
	CHECK(!memcmp(text, "next", 4), "another file");
	close(fd);
}

int main(int argc, char **argv)
{
	char event[sizeof(struct inotify_event) + NAME_MAX + 1];
	unsigned long turns = 0;
	pid_t child;

	check_begin(argc, argv, "mount_namespace");
	prepare();
	child = CHECK_CALL("fork", fork());
	if (!child)
		for (;;) {
			check_words("/mnt/open", 6);
			check_sleep(20);
		}
	check_ready();
	do {
		check_all();
		CHECK_EQUAL("child", waitpid(child, NULL, WNOHANG), 0);
		turns++;
	} while (!check_turn());
	CHECK_CALL("mkdir", mkdir("/mnt/a/new", 0700));
	CHECK(read(watch, event, sizeof(event)) > 0, "nothing is told of a new directory: %s", strerror(errno));
	kill(child, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	check_done(turns);
}
