/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Unix sockets whose names are paths: who listens is found by its path, connections show it, datagrams come by it, its
 * file keeps owner and mode, and what was removed stays removed.
 *
 * base=<directory> is where the files are.
 */
#include "check.h"
#include <dirent.h>
#include <stddef.h>
#include <sys/socket.h>
#include <sys/un.h>

static const char *base;
static int listener, removed, box, reply_box, sender;
static int client, server, old_client, old_server, left;

static socklen_t name_of(struct sockaddr_un *address, const char *what)
{
	memset(address, 0, sizeof(*address));
	address->sun_family = AF_UNIX;
	return offsetof(struct sockaddr_un, sun_path) + 1 +
	       snprintf(address->sun_path, sizeof(address->sun_path), "%s/pmig-%d-%s", base, check.pid, what);
}

static int make(int type, const char *what)
{
	struct sockaddr_un address;
	socklen_t length = name_of(&address, what);
	int fd = CHECK_CALL("socket", socket(AF_UNIX, type, 0));

	unlink(address.sun_path);
	CHECK_CALL("bind", bind(fd, (void *)&address, length));
	if (type != SOCK_DGRAM)
		CHECK_CALL("listen", listen(fd, 5));
	return fd;
}

static int join(int type, const char *what)
{
	struct sockaddr_un address;
	socklen_t length = name_of(&address, what);
	int fd = CHECK_CALL("socket", socket(AF_UNIX, type, 0));

	CHECK_CALL("connect", connect(fd, (void *)&address, length));
	return fd;
}

static void check_name(const char *where, int fd, int (*get)(int, struct sockaddr *, socklen_t *), const char *what)
{
	struct sockaddr_un address, got = { 0 };
	socklen_t expected = name_of(&address, what), length = sizeof(got);

	CHECK_CALL(where, get(fd, (void *)&got, &length));
	CHECK_EQUAL(where, length, expected);
	CHECK(!memcmp(&got, &address, length), "%s: expected %s, got %s", where, address.sun_path, got.sun_path);
}

/* Says what there is instead. */
static void no_file(const char *what)
{
	char names[1000] = "";
	int reason = errno;
	struct dirent *one;
	DIR *all = opendir(base);

	while (all && (one = readdir(all)))
		if (strstr(one->d_name, "pmig-"))
			snprintf(names + strlen(names), sizeof(names) - strlen(names), " %s (%lu)", one->d_name,
				 (unsigned long)one->d_ino);
	check_fail("%s: %s; there are%s", what, strerror(reason), names);
}

static void check_file(const char *what, uid_t uid, mode_t mode)
{
	struct sockaddr_un address;
	struct stat st;

	name_of(&address, what);
	if (lstat(address.sun_path, &st))
		no_file(what);
	CHECK_EQUAL("mode of a socket", st.st_mode, S_IFSOCK | mode);
	CHECK_EQUAL("owner of a socket", st.st_uid, uid);
}

static void dress(const char *what, uid_t uid, mode_t mode)
{
	struct sockaddr_un address;

	name_of(&address, what);
	CHECK_CALL("chown", chown(address.sun_path, uid, uid));
	CHECK_CALL("chmod", chmod(address.sun_path, mode));
}

static void send_word(int fd, uint64_t word)
{
	CHECK_EQUAL("send", send(fd, &word, sizeof(word), 0), sizeof(word));
}

static void check_word_of(const char *what, int fd, uint64_t expected)
{
	uint64_t word = 0;

	CHECK_EQUAL(what, recv(fd, &word, sizeof(word), MSG_DONTWAIT), sizeof(word));
	CHECK_EQUAL(what, word, expected);
}

static void check_all(unsigned long turn)
{
	struct sockaddr_un address, from = { 0 };
	socklen_t length = name_of(&address, "sender"), got = sizeof(from);
	uint64_t word = 0;

	check_name("name of the listener", listener, getsockname, "listener");
	check_name("name of a connection", server, getsockname, "listener");
	check_name("peer of a connection", client, getpeername, "listener");
	check_name("name of a connection whose client has gone", left, getsockname, "listener");
	check_name("name of an old connection", old_server, getsockname, "removed");
	check_name("peer of an old connection", old_client, getpeername, "removed");
	check_file("listener", 1234, 0640);
	check_file("box", 0, 0777 & ~022);
	name_of(&from, "removed");
	CHECK(lstat(from.sun_path, &(struct stat){ 0 }) < 0 && errno == ENOENT, "a removed file is there again");
	/* What has waited since the last turn, or on the way. */
	check_word_of("connection", server, turn);
	check_word_of("old connection", old_client, turn);
	CHECK_EQUAL("recvfrom", recvfrom(box, &word, 8, MSG_DONTWAIT, (void *)&from, &got), 8);
	CHECK_EQUAL("datagram", word, turn);
	CHECK(got == length && !memcmp(&from, &address, length), "a datagram comes from %s", from.sun_path);
	length = name_of(&address, "reply");
	if (sendto(box, &turn, 8, 0, (void *)&address, length) != 8)
		no_file("sendto");
	check_word_of("reply", reply_box, turn);
}

/* A new connection, found by the path. Not while it may be moved: nothing can be, before accept. */
static void check_path(void)
{
	int fd = join(SOCK_STREAM, "listener");
	int other = CHECK_CALL("accept", accept(listener, NULL, NULL));

	send_word(fd, 4711);
	check_word_of("new connection", other, 4711);
}

static void send_all(unsigned long turn)
{
	send_word(client, turn);
	send_word(old_server, turn);
	send_word(sender, turn);
}

int main(int argc, char **argv)
{
	struct sockaddr_un address;
	socklen_t length;
	unsigned long turns = 0;
	char byte;
	int other;

	check_begin(argc, argv, "unix_paths");
	base = check_option("base", "/shared");
	umask(022);
	listener = make(SOCK_STREAM, "listener");
	dress("listener", 1234, 0640);
	client = join(SOCK_STREAM, "listener");
	server = CHECK_CALL("accept", accept(listener, NULL, NULL));
	other = join(SOCK_STREAM, "listener");
	left = CHECK_CALL("accept", accept(listener, NULL, NULL));
	send_word(other, 4712);
	close(other);
	removed = make(SOCK_SEQPACKET, "removed");
	old_client = join(SOCK_SEQPACKET, "removed");
	old_server = CHECK_CALL("accept", accept(removed, NULL, NULL));
	name_of(&address, "removed");
	CHECK_CALL("unlink", unlink(address.sun_path));
	if (check_number("closed", 0))
		close(removed);
	box = make(SOCK_DGRAM, "box");
	reply_box = make(SOCK_DGRAM, "reply");
	sender = make(SOCK_DGRAM, "sender");
	length = name_of(&address, "box");
	CHECK_CALL("connect", connect(sender, (void *)&address, length));
	send_all(0);
	check_ready();
	do {
		check_all(turns++);
		send_all(turns);
	} while (!check_turn());
	check_path();
	check_word_of("connection whose client has gone", left, 4712);
	CHECK_EQUAL("end of a connection", recv(left, &byte, 1, MSG_DONTWAIT), 0);
	check_done(turns);
}
