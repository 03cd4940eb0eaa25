/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Holds one thing that a destination may lack or not allow, need=<name> as in the table at the end; path=<file> for those that
 * concern a file.
 */
#include "check.h"
#include <arpa/inet.h>
#include <linux/aio_abi.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>

static const char *path;

static void nothing(void)
{
}

static void high_descriptor(void)
{
	struct rlimit limit = { 10000, 10000 };

	CHECK_CALL("setrlimit", setrlimit(RLIMIT_NOFILE, &limit));
	CHECK_EQUAL("dup2", dup2(0, 5000), 5000);
}

static void low_memory(void)
{
	void *wanted = (void *)0x10000, *got;

	got = mmap(wanted, 4096, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0);
	CHECK(got == wanted, "mmap: %s", strerror(errno));
}

static void much_memory(void)
{
	static char memory[160 << 20];

	check_fill(memory, sizeof(memory), 7);
	check_filled("memory", memory, sizeof(memory), 7);
}

static void many_mappings(void)
{
	/* Neighbours with other rights are no single mapping. */
	for (int i = 0; i < 600; i++)
		CHECK(mmap(NULL, 4096, i % 2 ? PROT_READ : PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) != MAP_FAILED,
		      "mmap: %s", strerror(errno));
}

static void *waits(void *unused)
{
	while (pause())
		;
	return unused;
}

static void many_threads(void)
{
	pthread_attr_t small;
	pthread_t id;

	pthread_attr_init(&small);
	pthread_attr_setstacksize(&small, 65536);
	for (int i = 0; i < 500; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id, &small, waits, NULL), 0);
}

static void second_cpu(void)
{
	cpu_set_t set;

	CPU_ZERO(&set);
	CPU_SET(1, &set);
	CHECK_CALL("sched_setaffinity", sched_setaffinity(0, sizeof(set), &set));
}

static void deadline(void)
{
	/* As the kernel has it (include/uapi/linux/sched/types.h): 10 ms of every 100. */
	struct {
		uint32_t size, policy;
		uint64_t flags;
		int32_t nice;
		uint32_t priority;
		uint64_t runtime, deadline, period;
	} attributes = { sizeof(attributes), 6, 0, 0, 0, 10000000, 100000000, 100000000 };

	CHECK_CALL("sched_setattr", syscall(SYS_sched_setattr, 0, &attributes, 0));
}

static void aio_requests(void)
{
	static aio_context_t context;

	CHECK_CALL("io_setup", syscall(SYS_io_setup, 62, &context));
}

static void deleted_file(void)
{
	CHECK_EQUAL("write", write(CHECK_CALL("open", open(path, O_RDWR | O_CREAT, 0600)), "text", 4), 4);
	CHECK_CALL("unlink", unlink(path));
}

static void *at_times(void *unused)
{
	for (;;) {
		int fd = CHECK_CALL("open", open("/dev/kmsg", O_RDONLY));

		check_sleep(200);
		close(fd);
		check_sleep(200);
	}
	return unused;
}

/* What can be moved, and half of the time something that cannot. */
static void at_times_a_device(void)
{
	pthread_t id;

	deleted_file();
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, at_times, NULL), 0);
}

static void written_file(void)
{
	CHECK_CALL("open", open(path, O_RDWR));
}

static void named_pipe(void)
{
	unlink(path);
	CHECK_CALL("mkfifo", mkfifo(path, 0600));
	CHECK_CALL("open", open(path, O_RDWR));
}

static void named_socket(void)
{
	struct sockaddr_un name = { .sun_family = AF_UNIX };
	int fd = CHECK_CALL("socket", socket(AF_UNIX, SOCK_STREAM, 0));

	strncpy(name.sun_path, path, sizeof(name.sun_path) - 1);
	unlink(path);
	CHECK_CALL("bind", bind(fd, (void *)&name, sizeof(name)));
	CHECK_CALL("listen", listen(fd, 1));
}

/* Sees a directory of the host in another place. */
static void a_mount(void)
{
	CHECK_CALL("unshare", unshare(CLONE_NEWNS));
	CHECK_CALL("mount", mount("none", "/", NULL, MS_REC | MS_SLAVE, NULL));
	CHECK_CALL("mount", mount(path, "/mnt", NULL, MS_BIND, NULL));
}

static void *logs(void *socket)
{
	for (;;) {
		CHECK_EQUAL("send", send(*(int *)socket, "<13>text", 8, 0), 8);
		check_sleep(50);
	}
	return NULL;
}

/* Writes to the log of the host, by a connection that stays open. */
static void a_log(void)
{
	struct sockaddr_un name = { .sun_family = AF_UNIX, .sun_path = "/dev/log" };
	static int fd;
	pthread_t id;

	fd = CHECK_CALL("socket", socket(AF_UNIX, SOCK_DGRAM, 0));
	CHECK_CALL("connect", connect(fd, (void *)&name, sizeof(name)));
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, logs, &fd), 0);
}

/* Hears what one host sends to a group of hosts. */
static void a_sender(void)
{
	struct ip_mreq_source group = { { htonl(0xefff0001) }, { htonl(INADDR_LOOPBACK) }, { htonl(0x0a4d0001) } };
	int fd = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, 0));

	CHECK_CALL("IP_ADD_SOURCE_MEMBERSHIP",
		   setsockopt(fd, IPPROTO_IP, IP_ADD_SOURCE_MEMBERSHIP, &group, sizeof(group)));
}

static int last_port;

/* Waits for connections at a port of an address, or of all. */
static void a_port(void)
{
	struct sockaddr_in own = { .sin_family = AF_INET, .sin_port = htons(check_number("port", 7100)) };
	int fd = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));

	CHECK_EQUAL("address", inet_pton(AF_INET, check_option("address", "0.0.0.0"), &own.sin_addr), 1);
	CHECK_CALL("bind", bind(fd, (void *)&own, sizeof(own)));
	CHECK_CALL("listen", listen(fd, 5));
	last_port = fd;
}

static void a_ping(void)
{
	CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, IPPROTO_ICMP));
}

static int a_tun_file(void)
{
	CHECK_EQUAL("modprobe", system("modprobe tun"), 0);
	return CHECK_CALL("open", open("/dev/net/tun", O_RDWR));
}

static void a_tun(void)
{
	struct ifreq request = { .ifr_name = "pmig-taken", .ifr_flags = IFF_TUN | IFF_NO_PI };
	int fd = a_tun_file();

	CHECK_CALL("TUNSETIFF", ioctl(fd, TUNSETIFF, &request));
}

/* Has sent more to a client than that has read, and closed the connection. */
static void an_answer(void)
{
	static const char answer[1 << 20];
	int size = 4 << 20, fd;

	a_port();
	fd = CHECK_CALL("accept", accept(last_port, NULL, NULL));
	CHECK_CALL("SO_SNDBUFFORCE", setsockopt(fd, SOL_SOCKET, SO_SNDBUFFORCE, &size, sizeof(size)));
	CHECK_EQUAL("write", write(fd, answer, sizeof(answer)), sizeof(answer));
	CHECK_CALL("close", close(fd));
}

static const struct {
	const char *name;
	void (*take)(void);
} needs[] = {
	{ "nothing", nothing },
	{ "high-descriptor", high_descriptor },
	{ "low-memory", low_memory },
	{ "much-memory", much_memory },
	{ "many-mappings", many_mappings },
	{ "many-threads", many_threads },
	{ "second-cpu", second_cpu },
	{ "deadline", deadline },
	{ "aio-requests", aio_requests },
	{ "deleted-file", deleted_file },
	{ "written-file", written_file },
	{ "named-pipe", named_pipe },
	{ "named-socket", named_socket },
	{ "log", a_log },
	{ "mount", a_mount },
	{ "port", a_port },
	{ "ping", a_ping },
	{ "tun", a_tun },
	{ "answer", an_answer },
	{ "sender", a_sender },
	{ "at-times", at_times_a_device },
};
enum { NEEDS = sizeof(needs) / sizeof(needs[0]) };

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	const char *need;
	int which = 0;

	check_begin(argc, argv, "needs");
	need = check_option("need", "nothing");
	path = check_option("path", "/root/needs");
	while (which < NEEDS && strcmp(needs[which].name, need))
		which++;
	CHECK(which < NEEDS, "there is no %s", need);
	needs[which].take();
	check_ready();
	do
		turns++;
	while (!check_turn());
	check_done(turns);
}
