/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A network without any other device than lo, as services with PrivateNetwork= have it: ports and names that the host has too,
 * connections and datagrams inside it, settings, and the files that show it.
 *
 *   port=<port>   to listen at
 *   up=<0|1>      whether lo is switched on (default 1); without it there are only names
 */
#include "check.h"
#include <arpa/inet.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/socket.h>
#include <sys/un.h>

enum { WORDS = 1000 };

static const struct {
	const char *path;
	int value;
} settings[] = {
	{ "/proc/sys/net/ipv4/ip_default_ttl", 77 },
	{ "/proc/sys/net/ipv4/conf/all/log_martians", 1 },
	{ "/proc/sys/net/ipv4/conf/lo/rp_filter", 2 },
	{ "/proc/sys/net/ipv6/conf/default/accept_ra", 0 },
};

static struct sockaddr_in here = { .sin_family = AF_INET };
static int listener, client, server, datagrams, named;

static void start_loopback(void)
{
	struct ifreq request = { .ifr_name = "lo", .ifr_flags = IFF_UP };
	int fd = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, 0));

	CHECK_CALL("SIOCSIFFLAGS", ioctl(fd, SIOCSIFFLAGS, &request));
	close(fd);
}

static void send_words(int fd, uint64_t seed)
{
	for (int i = 0; i < WORDS; i++) {
		uint64_t word = check_word(seed, i);

		CHECK_EQUAL("send", send(fd, &word, sizeof(word), 0), sizeof(word));
	}
}

static void take_words(int fd, uint64_t seed)
{
	for (int i = 0; i < WORDS; i++) {
		uint64_t word;

		CHECK_EQUAL("recv", recv(fd, &word, sizeof(word), MSG_WAITALL), sizeof(word));
		CHECK(word == check_word(seed, i), "word %d of %d is another", i, (int)seed);
	}
}

static void open_sockets(void)
{
	here.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	here.sin_port = htons(check_number("port", 7000));
	listener = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	CHECK_CALL("bind", bind(listener, (void *)&here, sizeof(here)));
	CHECK_CALL("listen", listen(listener, 5));
	client = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	CHECK_CALL("connect", connect(client, (void *)&here, sizeof(here)));
	server = CHECK_CALL("accept", accept(listener, NULL, NULL));
	datagrams = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, 0));
	CHECK_CALL("bind", bind(datagrams, (void *)&here, sizeof(here)));
	send_words(client, 1);
	send_words(server, 2);
	CHECK_EQUAL("sendto", sendto(datagrams, "waits", 5, 0, (void *)&here, sizeof(here)), 5);
}

/* What is on its way arrives, and more is sent. */
static void use_sockets(void)
{
	char text[8];
	int fd;

	take_words(server, 1);
	take_words(client, 2);
	CHECK_EQUAL("recv", recv(datagrams, text, sizeof(text), 0), 5);
	CHECK(!memcmp(text, "waits", 5), "another datagram: %.5s", text);
	fd = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	CHECK_CALL("connect", connect(fd, (void *)&here, sizeof(here)));
	close(fd);
	close(CHECK_CALL("accept", accept(listener, NULL, NULL)));
	send_words(client, 1);
	send_words(server, 2);
	CHECK_EQUAL("sendto", sendto(datagrams, "waits", 5, 0, (void *)&here, sizeof(here)), 5);
}

static void change_settings(void)
{
	for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++) {
		FILE *file = fopen(settings[i].path, "w");

		CHECK(file && fprintf(file, "%d", settings[i].value) > 0 && !fclose(file), "%s: %s", settings[i].path,
		      strerror(errno));
	}
}

static void check_settings(void)
{
	for (size_t i = 0; i < sizeof(settings) / sizeof(settings[0]); i++) {
		FILE *file = fopen(settings[i].path, "r");
		int value = -1;

		CHECK(file && fscanf(file, "%d", &value) == 1, "%s: %s", settings[i].path, strerror(errno));
		fclose(file);
		CHECK_EQUAL(settings[i].path, value, settings[i].value);
	}
}

static void check_network(void)
{
	struct if_nameindex *all = if_nameindex();

	CHECK(all && all->if_name && !strcmp(all->if_name, "lo"), "the first device is not lo");
	for (struct if_nameindex *one = all; one->if_name; one++)
		CHECK(strncmp(one->if_name, "eth", 3), "%s is here", one->if_name);
	if_freenameindex(all);
	check_settings();
	CHECK_CALL("lo", access("/sys/class/net/lo", F_OK));
	CHECK(access("/sys/class/net/eth0", F_OK), "sysfs shows the network of the host");
}

int main(int argc, char **argv)
{
	struct sockaddr_un name = { .sun_family = AF_UNIX, .sun_path = "\0pmig-t19-network" };
	unsigned long turns = 0;
	bool up;

	check_begin(argc, argv, "net_namespace");
	up = check_number("up", 1);
	CHECK_CALL("unshare", unshare(CLONE_NEWNET | CLONE_NEWNS));
	/* The host has this name as well. */
	named = CHECK_CALL("socket", socket(AF_UNIX, SOCK_DGRAM, 0));
	CHECK_CALL("bind", bind(named, (void *)&name, sizeof(name)));
	change_settings();
	CHECK_CALL("mount", mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL));
	CHECK_CALL("mount", mount("sysfs", "/sys", "sysfs", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL));
	if (up) {
		start_loopback();
		open_sockets();
	}
	check_ready();
	do {
		check_network();
		if (up)
			use_sockets();
		turns++;
	} while (!check_turn());
	check_done(turns);
}
