/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Opens, closes, maps, unmaps and forks without pause, and changes its limits, signal actions and umask. It compares the kernel's
 * state with its own account before each change, so nothing that was restored from an earlier survey goes unnoticed.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/resource.h>

enum { PAGE = 4096, FIRST_FD = 20, FDS = 12, MAPPINGS = 12, CHILDREN = 3, BALLAST = 2 << 20, NONE = -1 };

static const char *const paths[] = { "/usr/bin/ls", "/usr/bin/cat", "/usr/bin/grep", "/usr/bin/sed" };
static const int resources[] = { RLIMIT_NOFILE, RLIMIT_CORE, RLIMIT_MSGQUEUE };

enum { FILES = sizeof(paths) / sizeof(*paths), ANONYMOUS = FILES, LIMITS = sizeof(resources) / sizeof(*resources) };

/* Each mapping has a fixed address, with a gap after it. */
static char *const area = (char *)0x200000000000;

static struct {
	char page[PAGE];
	off_t size;
} files[FILES];

static struct {
	int file, flags;
	off_t offset;
} fds[FDS];

static struct {
	int file;
	bool is_writable;
	uint64_t seed;
} mappings[MAPPINGS];

static pid_t children[CHILDREN];
static rlim_t limits[LIMITS];
static struct sigaction action;
static mode_t mask = 022;
static uint64_t steps;

static unsigned int choose(unsigned int count)
{
	static uint64_t draws;

	return check_word(1, ++draws) % count;
}

static void handle(int signal)
{
	(void)signal;
}

static void verify_fd(int slot, bool has_offset)
{
	int fd = FIRST_FD + slot;
	struct stat st;

	CHECK_EQUAL("fd flags", fcntl(fd, F_GETFD), fds[slot].file == NONE ? -1 : fds[slot].flags);
	if (fds[slot].file == NONE)
		return;
	CHECK_CALL("fstat", fstat(fd, &st));
	CHECK_EQUAL("file size", st.st_size, files[fds[slot].file].size);
	if (has_offset)
		CHECK_EQUAL("offset", lseek(fd, 0, SEEK_CUR), fds[slot].offset);
}

static void change_fd(int slot)
{
	int fd = FIRST_FD + slot, opened;

	verify_fd(slot, true);
	if (fds[slot].file != NONE && choose(2)) {
		fds[slot].offset = CHECK_CALL("lseek", lseek(fd, choose(PAGE), SEEK_SET));
		return;
	}
	close(fd);
	fds[slot].file = (int)choose(FILES + 1) - 1;
	if (fds[slot].file == NONE)
		return;
	fds[slot].flags = choose(2) ? FD_CLOEXEC : 0;
	fds[slot].offset = 0;
	opened = CHECK_CALL("open", open(paths[fds[slot].file], O_RDONLY));
	CHECK_CALL("dup3", dup3(opened, fd, fds[slot].flags ? O_CLOEXEC : 0));
	close(opened);
}

static void verify_mapping(int slot)
{
	char *start = area + 2 * slot * PAGE;
	unsigned char vector;

	CHECK_EQUAL("mincore", mincore(start, PAGE, &vector), mappings[slot].file == NONE ? -1 : 0);
	if (mappings[slot].file == NONE)
		return;
	if (mappings[slot].seed)
		check_filled("a written mapping", start, PAGE, mappings[slot].seed);
	else
		CHECK(!memcmp(start, files[mappings[slot].file].page, PAGE), "mapping %d has another file", slot);
	CHECK_EQUAL("a write fault", madvise(start, PAGE, MADV_POPULATE_WRITE), mappings[slot].is_writable ? 0 : -1);
}

static void change_mapping(int slot)
{
	char *start = area + 2 * slot * PAGE;
	int file = (int)choose(FILES + 2) - 1, fd = -1;

	verify_mapping(slot);
	CHECK_CALL("munmap", munmap(start, PAGE));
	mappings[slot].file = file;
	if (file == NONE)
		return;
	if (file != ANONYMOUS)
		fd = CHECK_CALL("open", open(paths[file], O_RDONLY));
	CHECK(mmap(start, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_FIXED_NOREPLACE | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0) == start,
	      "mmap: %s", strerror(errno));
	close(fd);
	mappings[slot].seed = file == ANONYMOUS || choose(2) ? steps + 1 : 0;
	if (mappings[slot].seed)
		check_fill(start, PAGE, mappings[slot].seed);
	mappings[slot].is_writable = choose(2);
	if (!mappings[slot].is_writable)
		CHECK_CALL("mprotect", mprotect(start, PAGE, PROT_READ));
}

static void verify_settings(void)
{
	struct sigaction found;
	struct rlimit limit;

	for (int i = 0; i < LIMITS; i++) {
		CHECK_CALL("getrlimit", getrlimit(resources[i], &limit));
		CHECK_EQUAL("soft limit", limit.rlim_cur, limits[i]);
	}
	CHECK_CALL("sigaction", sigaction(SIGUSR2, NULL, &found));
	CHECK_EQUAL("signal handler", found.sa_handler, action.sa_handler);
	CHECK_EQUAL("SA_RESTART", found.sa_flags & SA_RESTART, action.sa_flags);
	CHECK_EQUAL("umask", umask(mask), mask);
}

static void change_settings(void)
{
	void (*const handlers[])(int) = { SIG_DFL, SIG_IGN, handle };
	struct rlimit limit;

	for (int i = 0; i < LIMITS; i++) {
		CHECK_CALL("getrlimit", getrlimit(resources[i], &limit));
		limit.rlim_cur = limits[i] = 100 + choose(900);
		CHECK_CALL("setrlimit", setrlimit(resources[i], &limit));
	}
	action.sa_handler = handlers[choose(3)];
	action.sa_flags = choose(2) ? SA_RESTART : 0;
	CHECK_CALL("sigaction", sigaction(SIGUSR2, &action, NULL));
	umask(mask = choose(0100));
}

/* A child shares the offsets with its parent, which goes on changing them. */
static void verify_all(bool has_offsets)
{
	for (int slot = 0; slot < FDS; slot++)
		verify_fd(slot, has_offsets);
	for (int fd = FIRST_FD + FDS; fd < FIRST_FD + FDS + 40; fd++)
		CHECK(fcntl(fd, F_GETFD) < 0, "fd %d is open", fd);
	for (int slot = 0; slot < MAPPINGS; slot++)
		verify_mapping(slot);
	verify_settings();
}

static void end_child(int slot)
{
	int status;

	if (!children[slot])
		return;
	CHECK_CALL("kill", kill(children[slot], SIGUSR1));
	CHECK_CALL("waitpid", waitpid(children[slot], &status, 0));
	CHECK_EQUAL("status of a child", status, 0);
}

/* The child keeps the state that it was forked with, until it is told to verify it. */
static void replace_child(int slot, const sigset_t *set, const void *ballast)
{
	int signal;

	end_child(slot);
	children[slot] = CHECK_CALL("fork", fork());
	if (children[slot])
		return;
	sigwait(set, &signal);
	verify_all(false);
	check_filled("inherited memory", ballast, 16 * PAGE, 2);
	_exit(0);
}

int main(int argc, char **argv)
{
	void *ballast = malloc(BALLAST);
	sigset_t set;

	check_begin(argc, argv, "state_churn");
	check_fill(ballast, BALLAST, 2);
	for (int i = 0; i < FILES; i++) {
		int fd = CHECK_CALL("open", open(paths[i], O_RDONLY));

		CHECK_EQUAL("read", read(fd, files[i].page, PAGE), PAGE);
		files[i].size = lseek(fd, 0, SEEK_END);
		close(fd);
	}
	for (int slot = 0; slot < FDS; slot++)
		fds[slot].file = NONE;
	for (int slot = 0; slot < MAPPINGS; slot++)
		mappings[slot].file = NONE;
	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	sigprocmask(SIG_BLOCK, &set, NULL);
	change_settings();
	check_ready();
	for (; !check_finished(); steps++) {
		/* Low slots change at every step, and high ones outlive a pre-copy. */
		int slot = __builtin_ctzll(steps + 1);

		change_fd(slot % FDS);
		change_mapping(slot % MAPPINGS);
		verify_settings();
		change_settings();
		if (slot >= 4) {
			verify_all(true);
			replace_child((slot - 4) / 3 % CHILDREN, &set, ballast);
		}
	}
	for (int slot = 0; slot < CHILDREN; slot++)
		end_child(slot);
	verify_all(true);
	check_filled("memory", ballast, BALLAST, 2);
	check_done(steps);
}
