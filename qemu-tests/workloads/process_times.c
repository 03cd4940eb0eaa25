/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Start times stay what they are, and CPU time, page faults, switches and bytes are what they were plus what the program
 * uses itself: of the process, of threads that live and that have ended, of children.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/times.h>

#define MS 1000000ll
/* What the program uses before it is ready, by CPU clocks. */
#define OF_MAIN (250 * MS)
#define OF_OTHER (150 * MS)
#define OF_ENDED (200 * MS)
#define OF_CHILD (200 * MS)
#define PEAK (24 << 20)
#define STORED (1 << 20)
/* The most that a turn uses, also right after a move; on a slow machine as much as passes. */
#define TURN (400 * MS)

static const char *const io_names[] = { "rchar", "wchar", "syscr", "syscw", "read_bytes", "write_bytes",
					"cancelled_write_bytes" };
enum { RCHAR, WCHAR, SYSCR, SYSCW, READ_BYTES, WRITE_BYTES, CANCELLED, IO_COUNT };

struct sample {
	struct rusage self, thread;
	clock_t user, system;
	int64_t begin, end, process, main, other, user_ticks, all_ticks;
	unsigned long long stat_user, stat_system, min_flt, maj_flt, run, delay, runs, io[IO_COUNT];
	long long peak, mapped;
};

static clockid_t clock_of_other;
static atomic_llong ended;
static atomic_int ready, over;
static unsigned long long started, started_other, stat_children[4];
static struct rusage children;
static struct tms children_times;
static pid_t other_tid;

static int64_t in_ns(struct timeval t)
{
	return t.tv_sec * 1000000000ll + t.tv_usec * 1000ll;
}

/* Uses CPU time in user mode and in the kernel until a clock of CPU time says so. */
static void burn(clockid_t clock, int64_t until)
{
	while (check_clock(clock) < until)
		for (int i = 0; i < 200; i++)
			syscall(SYS_getppid);
}

static void *of_ended(void *unused)
{
	(void)unused;
	burn(CLOCK_THREAD_CPUTIME_ID, OF_ENDED);
	ended = check_clock(CLOCK_THREAD_CPUTIME_ID);
	return NULL;
}

/* Sleeps and wakes, and looks at what only a thread can see of itself. */
static void *other(void *unused)
{
	struct rusage before, now;

	(void)unused;
	other_tid = syscall(SYS_gettid);
	burn(CLOCK_THREAD_CPUTIME_ID, OF_OTHER);
	CHECK_CALL("getrusage", getrusage(RUSAGE_THREAD, &before));
	ready = 1;
	while (!over) {
		long switches, waits;

		check_sleep(50);
		CHECK_CALL("getrusage", getrusage(RUSAGE_THREAD, &now));
		switches = now.ru_nvcsw - before.ru_nvcsw;
		/* Pages that a move or the kernel has taken from memory. */
		waits = now.ru_majflt - before.ru_majflt;
		/* The sleep, and a freeze or two with the sleep that goes on. */
		CHECK(switches >= 1 && switches <= 9 + 4 * waits, "thread: %ld switches for one sleep and %ld waits for pages",
		      switches, waits);
		CHECK(now.ru_nivcsw >= before.ru_nivcsw && now.ru_minflt >= before.ru_minflt &&
		      now.ru_majflt >= before.ru_majflt && now.ru_inblock >= before.ru_inblock &&
		      now.ru_oublock >= before.ru_oublock && now.ru_maxrss >= before.ru_maxrss,
		      "thread: a count goes back");
		CHECK(in_ns(now.ru_utime) >= in_ns(before.ru_utime) && in_ns(now.ru_stime) >= in_ns(before.ru_stime),
		      "thread: its time goes back");
		CHECK(in_ns(now.ru_utime) + in_ns(now.ru_stime) + MS >= OF_OTHER, "thread: its time is gone");
		before = now;
	}
	return NULL;
}

/* Fields of a stat file from the third on: the state is number 3, as proc_pid_stat(5) counts. */
static void read_stat(const char *path, unsigned long long *fields, int count)
{
	char text[1024], *at;
	int fd = CHECK_CALL(path, open(path, O_RDONLY | O_CLOEXEC));
	ssize_t length = CHECK_CALL(path, read(fd, text, sizeof(text) - 1));

	close(fd);
	text[length] = 0;
	at = strrchr(text, ')');
	CHECK(at, "%s: %s", path, text);
	at += 3;
	for (int i = 4; i < count; i++)
		fields[i] = strtoull(at + 1, &at, 10);
}

static void read_io(unsigned long long *io)
{
	for (int i = 0; i < IO_COUNT; i++) {
		long long value = check_status("/proc/self/io", io_names[i], 10);

		CHECK(value >= 0, "/proc/self/io has no %s", io_names[i]);
		io[i] = value;
	}
}

static clockid_t ticks_clock(unsigned int kind)
{
	/* What no name is for: all ticks of the process, or those in user mode. */
	return (clockid_t)(~0u << 3 | kind);
}

static void take(struct sample *s)
{
	unsigned long long fields[24] = { 0 };
	struct tms times_;
	char text[128];
	int fd;
	ssize_t length;

	s->begin = check_clock(CLOCK_MONOTONIC);
	CHECK_CALL("getrusage", getrusage(RUSAGE_SELF, &s->self));
	CHECK_CALL("getrusage", getrusage(RUSAGE_THREAD, &s->thread));
	CHECK_CALL("times", times(&times_));
	s->user = times_.tms_utime;
	s->system = times_.tms_stime;
	s->main = check_clock(CLOCK_THREAD_CPUTIME_ID);
	s->other = check_clock(clock_of_other);
	s->user_ticks = check_clock(ticks_clock(1));
	s->all_ticks = check_clock(ticks_clock(0));
	s->process = check_clock(CLOCK_PROCESS_CPUTIME_ID);
	read_stat("/proc/self/stat", fields, 24);
	s->min_flt = fields[10];
	s->maj_flt = fields[12];
	s->stat_user = fields[14];
	s->stat_system = fields[15];
	CHECK_EQUAL("start time", fields[22], started);
	CHECK_EQUAL("page faults of children", fields[11], stat_children[0]);
	CHECK_EQUAL("major page faults of children", fields[13], stat_children[1]);
	CHECK_EQUAL("user time of children", fields[16], stat_children[2]);
	CHECK_EQUAL("system time of children", fields[17], stat_children[3]);
	CHECK_EQUAL("user time of children by times()", times_.tms_cutime, children_times.tms_cutime);
	CHECK_EQUAL("system time of children by times()", times_.tms_cstime, children_times.tms_cstime);
	snprintf(text, sizeof(text), "/proc/self/task/%d/stat", other_tid);
	read_stat(text, fields, 24);
	CHECK_EQUAL("start time of a thread", fields[22], started_other);
	fd = CHECK_CALL("schedstat", open("/proc/self/schedstat", O_RDONLY | O_CLOEXEC));
	length = CHECK_CALL("schedstat", read(fd, text, sizeof(text) - 1));
	close(fd);
	text[length] = 0;
	CHECK_EQUAL("schedstat", sscanf(text, "%llu %llu %llu", &s->run, &s->delay, &s->runs), 3);
	read_io(s->io);
	s->peak = check_status("/proc/self/status", "VmHWM", 10);
	s->mapped = check_status("/proc/self/status", "VmPeak", 10);
	s->end = check_clock(CLOCK_MONOTONIC);
}

static void grows(const char *what, long long before, long long now, long long limit)
{
	CHECK(now >= before, "%s goes back: from %lld to %lld", what, before, now);
	CHECK(now - before <= limit, "%s: %lld more than the %lld before, expected at most %lld", what, now - before, before,
	      limit);
}

static void compare(const struct sample *a, const struct sample *b)
{
	struct rusage now;
	/* Both samples take a while. */
	const int64_t passed = 2 * (b->end - a->begin) + 2 * TURN / 4;
	const int64_t most = passed > TURN ? passed : TURN;
	const long ticks = sysconf(_SC_CLK_TCK) * most / 1000000000 + 2;

	grows("CPU time of the process", a->process, b->process, most);
	grows("CPU time of the first thread", a->main, b->main, most);
	grows("CPU time of the other thread", a->other, b->other, most);
	grows("ticks in user mode", a->user_ticks, b->user_ticks, most);
	grows("ticks", a->all_ticks, b->all_ticks, most);
	grows("ru_utime", in_ns(a->self.ru_utime), in_ns(b->self.ru_utime), most);
	grows("ru_stime", in_ns(a->self.ru_stime), in_ns(b->self.ru_stime), most);
	grows("ru_utime of the thread", in_ns(a->thread.ru_utime), in_ns(b->thread.ru_utime), most);
	grows("ru_stime of the thread", in_ns(a->thread.ru_stime), in_ns(b->thread.ru_stime), most);
	grows("tms_utime", a->user, b->user, ticks);
	grows("tms_stime", a->system, b->system, ticks);
	grows("utime of stat", a->stat_user, b->stat_user, ticks);
	grows("stime of stat", a->stat_system, b->stat_system, ticks);
	grows("ru_minflt", a->self.ru_minflt, b->self.ru_minflt, 1000);
	grows("ru_majflt", a->self.ru_majflt, b->self.ru_majflt, 500);
	grows("minflt of stat", a->min_flt, b->min_flt, 1000);
	grows("majflt of stat", a->maj_flt, b->maj_flt, 500);
	grows("ru_nvcsw", a->self.ru_nvcsw, b->self.ru_nvcsw, 2000);
	grows("ru_nivcsw", a->self.ru_nivcsw, b->self.ru_nivcsw, 2000);
	grows("ru_nvcsw of the thread", a->thread.ru_nvcsw, b->thread.ru_nvcsw, 2000);
	grows("ru_inblock", a->self.ru_inblock, b->self.ru_inblock, 65536);
	grows("ru_oublock", a->self.ru_oublock, b->self.ru_oublock, 64);
	grows("ru_maxrss", a->self.ru_maxrss, b->self.ru_maxrss, 1024);
	grows("VmHWM", a->peak, b->peak, 1024);
	grows("VmPeak", a->mapped, b->mapped, 1024);
	grows("time on a CPU by schedstat", a->run, b->run, most);
	grows("time waited for a CPU", a->delay, b->delay, 60000 * MS);
	grows("times on a CPU", a->runs, b->runs, 4000);
	/* What a turn reads and writes: the files above in pieces of at most 4 KiB, and a heartbeat. */
	grows("rchar", a->io[RCHAR], b->io[RCHAR], 65536);
	grows("wchar", a->io[WCHAR], b->io[WCHAR], 21);
	grows("syscr", a->io[SYSCR], b->io[SYSCR], 64);
	grows("syscw", a->io[SYSCW], b->io[SYSCW], 1);
	grows("read_bytes", a->io[READ_BYTES], b->io[READ_BYTES], 32 << 20);
	grows("write_bytes", a->io[WRITE_BYTES], b->io[WRITE_BYTES], 32768);
	grows("cancelled_write_bytes", a->io[CANCELLED], b->io[CANCELLED], 32768);
	/* The whole is the sum of its parts. */
	CHECK(b->process + 20 * MS >= b->main + b->other + ended, "the process has used %lld us, its threads %lld, %lld and %lld",
	      (long long)b->process / 1000, (long long)b->main / 1000, (long long)b->other / 1000,
	      (long long)ended / 1000);
	CHECK(b->all_ticks >= b->user_ticks, "more ticks in user mode than ticks");
	CHECK_CALL("getrusage", getrusage(RUSAGE_CHILDREN, &now));
	CHECK(!memcmp(&now, &children, sizeof(now)), "what children have used has changed: %lld and %lld us, %ld faults",
	      (long long)in_ns(now.ru_utime) / 1000, (long long)in_ns(now.ru_stime) / 1000, now.ru_minflt);
}

/* Lets all counters be more than what any fresh process has. */
static void prepare(void)
{
	unsigned long long fields[24] = { 0 };
	const char *path = check_option("file", "/root/process_times");
	struct tms times_;
	pthread_t id;
	char *memory;
	pid_t child;
	int fd;

	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, of_ended, NULL), 0);
	CHECK_EQUAL("pthread_join", pthread_join(id, NULL), 0);
	child = CHECK_CALL("fork", fork());
	if (!child) {
		burn(CLOCK_PROCESS_CPUTIME_ID, OF_CHILD);
		_exit(0);
	}
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	CHECK_CALL("getrusage", getrusage(RUSAGE_CHILDREN, &children));
	CHECK(in_ns(children.ru_utime) + in_ns(children.ru_stime) >= OF_CHILD - MS, "the child has used nothing");
	CHECK_CALL("times", times(&times_));
	children_times = times_;
	memory = mmap(NULL, PEAK, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	CHECK(memory != MAP_FAILED, "mmap: %s", strerror(errno));
	memset(memory, 1, PEAK);
	/* Bytes that go to storage, and others that never do. */
	fd = CHECK_CALL(path, open(path, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
	CHECK_EQUAL("write", write(fd, memory, STORED), STORED);
	CHECK_CALL("fsync", fsync(fd));
	CHECK_EQUAL("write", pwrite(fd, memory, STORED, STORED), STORED);
	CHECK_CALL("ftruncate", ftruncate(fd, STORED));
	close(fd);
	unlink(path);
	CHECK_CALL("munmap", munmap(memory, PEAK));
	read_stat("/proc/self/stat", fields, 24);
	started = fields[22];
	stat_children[0] = fields[11];
	stat_children[1] = fields[13];
	stat_children[2] = fields[16];
	stat_children[3] = fields[17];
	CHECK(started > 0 && started <= (unsigned long long)check_clock(CLOCK_BOOTTIME) / 10000000, "start time %llu",
	      started);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, other, NULL), 0);
	CHECK_EQUAL("pthread_getcpuclockid", pthread_getcpuclockid(id, &clock_of_other), 0);
	while (!ready)
		check_sleep(1);
	{
		char text[64];

		snprintf(text, sizeof(text), "/proc/self/task/%d/stat", other_tid);
		read_stat(text, fields, 24);
		started_other = fields[22];
	}
	burn(CLOCK_THREAD_CPUTIME_ID, OF_MAIN);
}

int main(int argc, char **argv)
{
	struct sample first, before, now;
	unsigned long turns = 0;

	check_begin(argc, argv, "process_times");
	prepare();
	check_ready();
	take(&first);
	CHECK(first.io[WRITE_BYTES] >= STORED, "nothing was written to storage");
	CHECK(first.io[CANCELLED] > 0, "nothing was cancelled");
	before = first;
	do {
		take(&now);
		compare(&before, &now);
		before = now;
		turns++;
	} while (!check_turn());
	/* All goes on. */
	burn(CLOCK_THREAD_CPUTIME_ID, check_clock(CLOCK_THREAD_CPUTIME_ID) + 100 * MS);
	take(&now);
	CHECK(now.process >= before.process + 90 * MS, "the process's clock of CPU time stands still");
	CHECK(in_ns(now.self.ru_utime) + in_ns(now.self.ru_stime) >=
	      in_ns(before.self.ru_utime) + in_ns(before.self.ru_stime) + 90 * MS,
	      "getrusage() does not count any more");
	CHECK(now.self.ru_nvcsw >= first.self.ru_nvcsw, "switches go back");
	CHECK((now.run - before.run) >= 90 * MS, "schedstat does not count any more");
	over = 1;
	check_done(turns);
}
