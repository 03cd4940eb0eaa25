/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Another name for the host, cgroups that begin at its own, and a user namespace as systemd makes it for a service
 * (PrivateUsers=): it has root and the user of the service; all others are nobody there. A second thread and a child see the same.
 */
#include "check.h"
#include <sched.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>

enum { USER = 1000, GROUP = 1001, STRANGER = 7, NOBODY = 65534 };

static int stranger;
static char groups[128];

static void read_groups(char *text, size_t size)
{
	int fd = CHECK_CALL("/proc/self/cgroup", open("/proc/self/cgroup", O_RDONLY | O_CLOEXEC));
	ssize_t length = CHECK_CALL("/proc/self/cgroup", read(fd, text, size - 1));

	text[length] = 0;
	close(fd);
}

static void write_map(pid_t pid, const char *name, const char *text)
{
	char path[64];
	int fd;

	snprintf(path, sizeof(path), "/proc/%d/%s", pid, name);
	fd = CHECK_CALL(path, open(path, O_WRONLY));
	CHECK_EQUAL(path, write(fd, text, strlen(text)), strlen(text));
	close(fd);
}

/* Who is in the namespace already cannot give it these IDs. */
static void enter_users(void)
{
	pid_t parent = getpid(), child;
	int ready[2], status;
	char byte;

	CHECK_CALL("pipe", pipe(ready));
	child = CHECK_CALL("fork", fork());
	if (!child) {
		close(ready[1]);
		CHECK_EQUAL("read", read(ready[0], &byte, 1), 0);
		write_map(parent, "uid_map", "0 0 1\n1000 1000 1\n");
		write_map(parent, "gid_map", "0 0 1\n1001 1001 1\n");
		_exit(0);
	}
	CHECK_CALL("unshare", unshare(CLONE_NEWUSER));
	close(ready[0]);
	close(ready[1]);
	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("status", status, 0);
	CHECK_CALL("setresgid", setresgid(GROUP, GROUP, GROUP));
	CHECK_CALL("setresuid", setresuid(USER, USER, USER));
	/* Others of the same user may look into it. */
	CHECK_CALL("prctl", prctl(PR_SET_DUMPABLE, 1));
}

static void check_map(const char *path, unsigned int second)
{
	unsigned int inside[2], outside[2], count[2];
	FILE *file = fopen(path, "r");

	CHECK(file, "%s: %s", path, strerror(errno));
	CHECK_EQUAL(path, fscanf(file, "%u %u %u %u %u %u", inside, outside, count, inside + 1, outside + 1, count + 1), 6);
	CHECK_EQUAL(path, inside[0] + outside[0], 0);
	CHECK_EQUAL(path, inside[1], second);
	CHECK_EQUAL(path, outside[1], second);
	CHECK_EQUAL(path, count[0] + count[1], 2);
	fclose(file);
}

static void check_all(pid_t other)
{
	char name[65], path[64], text[sizeof(groups)];
	struct stat st;

	CHECK_CALL("gethostname", gethostname(name, sizeof(name)));
	CHECK(!strcmp(name, "moved-host"), "the host is called %s", name);
	CHECK_CALL("getdomainname", getdomainname(name, sizeof(name)));
	CHECK(!strcmp(name, "moved-domain"), "the domain is called %s", name);
	read_groups(text, sizeof(text));
	CHECK(!strcmp(text, groups), "it is in the cgroup %s and was in %s", text, groups);
	CHECK_EQUAL("getuid", getuid(), USER);
	CHECK_EQUAL("getegid", getegid(), GROUP);
	CHECK_CALL("fstat", fstat(stranger, &st));
	CHECK_EQUAL("owner", st.st_uid, NOBODY);
	CHECK_EQUAL("group", st.st_gid, GROUP);
	CHECK(setresuid(0, 0, 0) == -1 && errno == EPERM, "it can become root: %s", strerror(errno));
	snprintf(path, sizeof(path), "/proc/%d/exe", other);
	CHECK(readlink(path, name, sizeof(name)) > 0, "%s: %s", path, strerror(errno));
}

static void *checks(void *unused)
{
	for (;;) {
		check_all(check.pid);
		check_sleep(20);
	}
	return unused;
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	pthread_t thread;
	pid_t child;
	int status;

	check_begin(argc, argv, "uts_and_userns");
	stranger = CHECK_CALL("memfd_create", memfd_create("stranger", 0));
	CHECK_CALL("fchown", fchown(stranger, STRANGER, GROUP));
	CHECK_CALL("unshare", unshare(CLONE_NEWUTS | CLONE_NEWCGROUP));
	read_groups(groups, sizeof(groups));
	CHECK(!strcmp(groups, "0::/\n"), "its own cgroup is %s", groups);
	CHECK_CALL("sethostname", sethostname("moved-host", 10));
	CHECK_CALL("setdomainname", setdomainname("moved-domain", 12));
	enter_users();
	child = CHECK_CALL("fork", fork());
	if (!child)
		checks(NULL);
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, checks, NULL), 0);
	check_ready();
	do {
		check_all(child);
		CHECK_EQUAL("child", waitpid(child, NULL, WNOHANG), 0);
		turns++;
	} while (!check_turn());
	/* Each program that it executes is counted for the user, once. */
	for (int i = 0; i < 3; i++) {
		pid_t other = CHECK_CALL("fork", fork());

		if (!other) {
			execl("/bin/true", "true", NULL);
			_exit(1);
		}
		CHECK_EQUAL("waitpid", waitpid(other, &status, 0), other);
		CHECK_EQUAL("true", status, 0);
	}
	check_map("/proc/self/uid_map", USER);
	check_map("/proc/self/gid_map", GROUP);
	kill(child, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	check_done(turns);
}
