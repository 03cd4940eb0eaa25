/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Much of one kind: processes=<n>, threads=<n>, mappings=<n>, descriptors=<n>, sparse=<gigabytes>,
 * connections=<n>, random=<gigabytes>. Each is checked: who a
 * process is and what its page holds, a number that each thread keeps on its stack, a word in every mapping, what is behind
 * every descriptor, a page in each gigabyte. What is checked again and again is little; all is at the end.
 */
#include "check.h"
#include <netinet/in.h>
#include <sched.h>
#include <signal.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>

enum { PAGE = 4096, STACK = 16384 };

static struct stage {
	atomic_uint stop;
	atomic_int ready, ended;
} *stage;

static long processes, threads, mappings, descriptors, gigabytes;
static char *sparse, **spots;
static int *numbers;

static void wait_for_all(long count)
{
	for (int i = 0; i < 12000 && stage->ready < count; i++)
		check_sleep(10);
	CHECK_EQUAL("ready", stage->ready, count);
}

/* Sleeps until all may end, without a turn of the processor meanwhile. */
static void wait_for_end(void)
{
	while (!stage->stop)
		syscall(SYS_futex, &stage->stop, 0 /* FUTEX_WAIT */, 0, NULL, NULL, 0);
}

static void child(long number, char *page)
{
	pid_t own = getpid(), parent = getppid();

	check_fill(page, PAGE, 1000 + number);
	stage->ready++;
	wait_for_end();
	CHECK_EQUAL("getpid", getpid(), own);
	CHECK_EQUAL("getppid", getppid(), parent);
	check_filled("page of a child", page, PAGE, 1000 + number);
	/* A child of its own must find its parent. */
	while (wait(NULL) > 0)
		;
	stage->ended++;
	_exit(0);
}

/* Half of them are children of the first one, the other half grandchildren. */
static void make_processes(void)
{
	char *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(page != MAP_FAILED, "mmap");
	for (long i = 0; i < processes; i += 2) {
		if (CHECK_CALL("fork", fork()))
			continue;
		if (i + 1 < processes && !CHECK_CALL("fork", fork()))
			child(i + 1, page);
		child(i, page);
	}
	wait_for_all(processes);
}

static void *thread(void *number)
{
	volatile uint64_t own = check_word(7, (intptr_t)number);
	pid_t tid = syscall(SYS_gettid);

	stage->ready++;
	wait_for_end();
	CHECK(own == check_word(7, (intptr_t)number), "stack of thread %ld", (long)(intptr_t)number);
	CHECK_EQUAL("gettid", syscall(SYS_gettid), tid);
	stage->ended++;
	return NULL;
}

static void make_threads(void)
{
	pthread_attr_t attributes;
	pthread_t id;

	pthread_attr_init(&attributes);
	pthread_attr_setstacksize(&attributes, STACK);
	pthread_attr_setguardsize(&attributes, 0);
	pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
	for (long i = 0; i < threads; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id, &attributes, thread, (void *)i), 0);
	wait_for_all(threads);
}

/* Neighbours differ, so that the kernel keeps each mapping apart. */
static void make_mappings(void)
{
	spots = calloc(mappings + 1, sizeof(*spots));
	sparse = mmap(NULL, mappings * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	CHECK(sparse != MAP_FAILED && spots, "mmap");
	for (long i = 0; i < mappings; i++) {
		spots[i] = sparse + i * PAGE;
		/* Every tenth has a page. */
		if (i % 10 == 0)
			*(uint64_t *)spots[i] = check_word(8, i);
		if (i % 2)
			CHECK_CALL("mprotect", mprotect(spots[i], PAGE, PROT_READ));
	}
}

static void check_mappings(void)
{
	for (long i = 0; i < mappings; i++)
		CHECK(*(uint64_t *)spots[i] == (i % 10 ? 0 : check_word(8, i)), "mapping %ld", i);
}

/* Four kinds in turn: files with a position, eventfds, ends of pipes, sockets. */
static void make_descriptors(void)
{
	struct rlimit limit = { descriptors + 100, descriptors + 100 };
	char name[PATH_MAX + 10];

	CHECK_CALL("setrlimit", setrlimit(RLIMIT_NOFILE, &limit));
	numbers = calloc(descriptors + 8, sizeof(*numbers));
	snprintf(name, sizeof(name), "/proc/self/exe");
	for (long i = 0; i < descriptors; i += 6) {
		int *at = numbers + i;

		at[0] = CHECK_CALL("open", open(name, O_RDONLY));
		CHECK_CALL("lseek", lseek(at[0], i, SEEK_SET));
		at[1] = CHECK_CALL("eventfd", eventfd(i + 1, EFD_NONBLOCK));
		CHECK_CALL("pipe", pipe(at + 2));
		CHECK_EQUAL("write", write(at[3], &i, sizeof(i)), sizeof(i));
		CHECK_CALL("socketpair", socketpair(AF_UNIX, SOCK_STREAM, 0, at + 4));
		CHECK_EQUAL("write", write(at[5], &i, sizeof(i)), sizeof(i));
	}
}

static void check_descriptors(void)
{
	for (long i = 0; i < descriptors; i += 6) {
		int *at = numbers + i;
		uint64_t count;
		long word;

		CHECK_EQUAL("position", lseek(at[0], 0, SEEK_CUR), i);
		CHECK_EQUAL("read of an eventfd", read(at[1], &count, 8), 8);
		CHECK_EQUAL("eventfd", count, i + 1);
		CHECK_EQUAL("read of a pipe", read(at[2], &word, 8), 8);
		CHECK_EQUAL("pipe", word, i);
		CHECK_EQUAL("read of a socket", read(at[4], &word, 8), 8);
		CHECK_EQUAL("socket", word, i);
	}
}

static void make_sparse(void)
{
	size_t size = (size_t)gigabytes << 30;

	sparse = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	CHECK(sparse != MAP_FAILED, "mmap");
	CHECK_CALL("madvise", madvise(sparse, size, MADV_NOHUGEPAGE));
	for (long i = 0; i < gigabytes; i++)
		check_fill(sparse + ((size_t)i << 30) + i * PAGE, PAGE, 9 + i);
}

static void check_sparse(void)
{
	for (long i = 0; i < gigabytes; i++) {
		check_filled("page of a gigabyte", sparse + ((size_t)i << 30) + i * PAGE, PAGE, 9 + i);
		check_zero("hole of a gigabyte", sparse + ((size_t)i << 30) + (i + 1) * PAGE, PAGE);
	}
}

/* A server and its clients, on the loopback interface. */
static void make_connections(long count)
{
	struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	struct rlimit limit = { 2 * count + 100, 2 * count + 100 };
	int listener = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	socklen_t length = sizeof(address);

	CHECK_CALL("setrlimit", setrlimit(RLIMIT_NOFILE, &limit));
	CHECK_CALL("bind", bind(listener, (struct sockaddr *)&address, length));
	CHECK_CALL("listen", listen(listener, 1));
	CHECK_CALL("getsockname", getsockname(listener, (struct sockaddr *)&address, &length));
	numbers = calloc(2 * count, sizeof(*numbers));
	for (long i = 0; i < count; i++) {
		int *ends = numbers + 2 * i;

		ends[0] = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
		CHECK_CALL("connect", connect(ends[0], (struct sockaddr *)&address, length));
		ends[1] = CHECK_CALL("accept", accept(listener, NULL, NULL));
		CHECK_EQUAL("write", write(ends[0], &i, sizeof(i)), sizeof(i));
	}
}

/* The server echoes what each client has sent before the move. */
static void check_connections(long count)
{
	for (long i = 0; i < count; i++) {
		int *ends = numbers + 2 * i;
		long word;

		CHECK_EQUAL("read of the server", read(ends[1], &word, sizeof(word)), sizeof(word));
		CHECK_EQUAL("write", write(ends[1], &word, sizeof(word)), sizeof(word));
		CHECK_EQUAL("read of a client", read(ends[0], &word, sizeof(word)), sizeof(word));
		CHECK_EQUAL("echo", word, i);
	}
}

/* Each page begins with a word that depends on how often it has been written. */
static uint64_t *dense;
static uint32_t *writes;
static size_t dense_pages;

static void write_page(size_t page)
{
	dense[page * (PAGE / 8)] = check_word(++writes[page], page);
}

static void make_random(long size)
{
	dense_pages = ((size_t)size << 30) / PAGE;
	dense = mmap(NULL, dense_pages * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	writes = calloc(dense_pages, sizeof(*writes));
	CHECK(dense != MAP_FAILED && writes, "mmap");
	for (size_t page = 0; page < dense_pages; page++)
		write_page(page);
}

static void check_random(void)
{
	for (size_t page = 0; page < dense_pages; page++)
		CHECK(dense[page * (PAGE / 8)] == check_word(writes[page], page), "page %zu", page);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	long others, connections;

	check_begin(argc, argv, "scale");
	processes = check_number("processes", 0);
	threads = check_number("threads", 0);
	mappings = check_number("mappings", 0);
	descriptors = check_number("descriptors", 0);
	gigabytes = check_number("sparse", 0);
	others = processes + threads;
	stage = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	CHECK(stage != MAP_FAILED, "mmap");
	if (processes)
		make_processes();
	if (threads)
		make_threads();
	if (mappings)
		make_mappings();
	if (descriptors)
		make_descriptors();
	if (gigabytes)
		make_sparse();
	connections = check_number("connections", 0);
	if (connections)
		make_connections(connections);
	if (check_number("random", 0))
		make_random(check_number("random", 0));
	check_ready();
	while (!check_turn()) {
		for (int i = 0; dense && i < 16; i++)
			write_page(check_word(turns, i) % dense_pages);
		turns++;
	}
	check_connections(connections);
	check_random();
	stage->stop = 1;
	syscall(SYS_futex, &stage->stop, 1 /* FUTEX_WAKE */, INT_MAX, NULL, NULL, 0);
	for (int i = 0; i < 12000 && stage->ended < others; i++)
		check_sleep(10);
	CHECK_EQUAL("ended", stage->ended, others);
	if (mappings)
		check_mappings();
	if (descriptors)
		check_descriptors();
	if (gigabytes)
		check_sparse();
	check_done(turns);
}
