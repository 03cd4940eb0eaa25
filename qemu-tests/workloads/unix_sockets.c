/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Unix sockets whose both ends are inside: pairs and accepted connections of all types, with what waits in them, its
 * boundaries and senders, files and credentials on their way, half-closed ones, names, settings, and calls that wait. An
 * echo runs all the time between the process and its child.
 */
#include "check.h"
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>

enum { PACKETS = 6, WAITERS = 4 };

static const size_t lengths[PACKETS] = { 8, 60000, 0, 16, 100000, 24 };

static int stream[2], packets[2], datagrams[2], half[2], closed = -1, both_shut[2];
static int echo[2], orders[2], credentials[2], rights[2], settings[2], nested[2], kept_pipe[2], kept_event = -1;
static int listener = -1, client = -1, server = -1, child_client = -1, child_server = -1, named_client = -1;
static int server_datagrams = -1, one_way = -1, stranger_box = -1, loose[3];
static int waiting[WAITERS][2], accepting = -1;
static size_t filled[2], position;
static atomic_bool closing;
static atomic_int woken;
static pid_t child;
static uint64_t echoed;

static void pair(int ends[2], int type)
{
	CHECK_CALL("socketpair", socketpair(AF_UNIX, type, 0, ends));
}

static int make(int type)
{
	return CHECK_CALL("socket", socket(AF_UNIX, type, 0));
}

/* An abstract name of this process alone. */
static socklen_t name_of(struct sockaddr_un *address, const char *what)
{
	int length;

	memset(address, 0, sizeof(*address));
	address->sun_family = AF_UNIX;
	length = snprintf(address->sun_path + 1, sizeof(address->sun_path) - 1, "pmig-f6-%d-%s", check.pid, what);
	return offsetof(struct sockaddr_un, sun_path) + 1 + length;
}

static void name(int fd, const char *what)
{
	struct sockaddr_un address;
	socklen_t length = name_of(&address, what);

	CHECK_CALL("bind", bind(fd, (void *)&address, length));
}

static void join(int fd, const char *what)
{
	struct sockaddr_un address;
	socklen_t length = name_of(&address, what);

	CHECK_CALL("connect", connect(fd, (void *)&address, length));
}

/* Checks that an address is the one of `what`, or none. */
static void check_address(const char *where, const struct sockaddr_un *got, socklen_t length, const char *what)
{
	struct sockaddr_un address;
	socklen_t expected = what ? name_of(&address, what) : 0;

	if (!what) {
		CHECK(length <= 2, "%s: expected no name, got %u bytes", where, length);
		return;
	}
	CHECK_EQUAL(where, length, expected);
	CHECK(!memcmp(got, &address, length), "%s: another name", where);
}

static void check_names(const char *where, int fd, const char *own, const char *peer)
{
	struct sockaddr_un address;
	socklen_t length = sizeof(address);

	CHECK_CALL(where, getsockname(fd, (void *)&address, &length));
	check_address(where, &address, length, own);
	length = sizeof(address);
	CHECK_CALL(where, getpeername(fd, (void *)&address, &length));
	check_address(where, &address, length, peer);
}

static long long option(int fd, int number)
{
	int value = -77;
	socklen_t length = sizeof(value);

	CHECK_CALL("getsockopt", getsockopt(fd, SOL_SOCKET, number, &value, &length));
	return value;
}

static void set(int fd, int number, int value)
{
	CHECK_CALL("setsockopt", setsockopt(fd, SOL_SOCKET, number, &value, sizeof(value)));
}

static void check_maker(const char *where, int fd, pid_t pid)
{
	struct ucred maker = { 0, 12345, 12345 };
	socklen_t length = sizeof(maker);

	CHECK_CALL(where, getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &maker, &length));
	CHECK_EQUAL(where, maker.pid, pid);
	CHECK_EQUAL(where, maker.uid, getuid());
	CHECK_EQUAL(where, maker.gid, getgid());
}

static size_t fill(int fd, uint64_t seed)
{
	size_t done = 0;

	for (;;) {
		uint64_t word = check_word(seed, done / 8);
		/* Pieces of many sizes, so that their boundaries are not those of any buffer. */
		uint64_t more[40];
		size_t count = 1 + done / 8 % 40;
		ssize_t sent;

		more[0] = word;
		for (size_t i = 1; i < count; i++)
			more[i] = check_word(seed, done / 8 + i);
		sent = send(fd, more, count * 8, MSG_DONTWAIT);
		if (sent < 0) {
			CHECK(errno == EAGAIN, "send: %s", strerror(errno));
			return done;
		}
		CHECK_EQUAL("bytes sent, modulo 8", sent % 8, 0);
		done += sent;
	}
}

static void drain(const char *what, int fd, uint64_t seed, size_t start, size_t end)
{
	for (; start < end; start += 8) {
		uint64_t word = 0;

		CHECK_EQUAL(what, recv(fd, &word, 8, MSG_WAITALL | MSG_DONTWAIT), 8);
		CHECK(word == check_word(seed, start / 8), "%s at %zu: wrong", what, start);
	}
}

static void check_empty(const char *what, int fd)
{
	char byte;
	ssize_t got = recv(fd, &byte, 1, MSG_DONTWAIT);

	CHECK(got < 0 && errno == EAGAIN, "%s: expected nothing, got %zd (%s)", what, got, strerror(errno));
}

static char buffer[100000];

static void send_packets(int fd, uint64_t seed)
{
	for (int i = 0; i < PACKETS; i++) {
		check_fill(buffer, lengths[i], seed + i);
		CHECK_EQUAL("send a packet", send(fd, buffer, lengths[i], 0), lengths[i]);
	}
}

static void receive_packets(const char *what, int fd, uint64_t seed, const char *from)
{
	for (int i = 0; i < PACKETS; i++) {
		struct sockaddr_un address;
		socklen_t length = sizeof(address);
		ssize_t got = recvfrom(fd, buffer, sizeof(buffer), MSG_DONTWAIT, (void *)&address, &length);

		CHECK_EQUAL(what, got, lengths[i]);
		check_filled(what, buffer, lengths[i], seed + i);
		check_address(what, &address, length, from);
	}
	check_empty(what, fd);
}

/* Sends a byte, with files and credentials. */
static void send_control(int fd, char byte, const int *files, int count, const struct ucred *who)
{
	char room[256] __attribute__((aligned(8))) = "";
	struct iovec vector = { &byte, 1 };
	struct msghdr message = { .msg_iov = &vector, .msg_iovlen = 1, .msg_control = room };
	struct cmsghdr *header = (void *)room;

	if (who) {
		*header = (struct cmsghdr){ CMSG_LEN(sizeof(*who)), SOL_SOCKET, SCM_CREDENTIALS };
		memcpy(CMSG_DATA(header), who, sizeof(*who));
		message.msg_controllen += CMSG_SPACE(sizeof(*who));
		header = (void *)(room + message.msg_controllen);
	}
	if (count) {
		*header = (struct cmsghdr){ CMSG_LEN(count * sizeof(int)), SOL_SOCKET, SCM_RIGHTS };
		memcpy(CMSG_DATA(header), files, count * sizeof(int));
		message.msg_controllen += CMSG_SPACE(count * sizeof(int));
	}
	CHECK_EQUAL("sendmsg", sendmsg(fd, &message, 0), 1);
}

static int receive_control(const char *what, int fd, char byte, int *files, struct ucred *who)
{
	char got = 0, room[512] __attribute__((aligned(8)));
	struct iovec vector = { &got, 1 };
	struct msghdr message = {
		.msg_iov = &vector, .msg_iovlen = 1, .msg_control = room, .msg_controllen = sizeof(room)
	};
	int count = 0;

	CHECK_EQUAL(what, recvmsg(fd, &message, MSG_DONTWAIT), 1);
	CHECK_EQUAL(what, got, byte);
	CHECK_EQUAL(what, message.msg_flags & (MSG_CTRUNC | MSG_TRUNC), 0);
	for (struct cmsghdr *header = CMSG_FIRSTHDR(&message); header; header = CMSG_NXTHDR(&message, header)) {
		if (header->cmsg_type == SCM_CREDENTIALS && who)
			memcpy(who, CMSG_DATA(header), sizeof(*who));
		if (header->cmsg_type == SCM_RIGHTS) {
			count = (header->cmsg_len - CMSG_LEN(0)) / sizeof(int);
			memcpy(files, CMSG_DATA(header), count * sizeof(int));
		}
	}
	return count;
}

/* The child echoes, and does once what the parent orders. */
static void work(void)
{
	struct pollfd polls[] = { { echo[1], POLLIN, 0 }, { orders[1], POLLIN, 0 } };
	struct ucred own = { getpid(), getuid(), getgid() };

	prctl(PR_SET_PDEATHSIG, SIGKILL);
	close(orders[0]);
	send_control(credentials[1], 'c', NULL, 0, &own);
	CHECK_EQUAL("send", send(credentials[1], "d", 1, 0), 1);
	child_client = make(SOCK_STREAM);
	join(child_client, "stream");
	CHECK_EQUAL("write", write(orders[1], "r", 1), 1);
	for (;;) {
		uint64_t word;
		ssize_t got;

		CHECK_CALL("poll", poll(polls, 2, -1));
		if (polls[0].revents) {
			got = read(echo[1], &word, 8);
			CHECK_EQUAL("what the child reads", got, 8);
			CHECK_EQUAL("what the child writes", write(echo[1], &word, 8), 8);
		}
		if (polls[1].revents & POLLHUP)
			_exit(17);
		if (polls[1].revents) {
			char order;

			CHECK_EQUAL("an order", read(orders[1], &order, 1), 1);
			check_maker("the maker of the listener, in the child", child_client, check.pid);
			check_names("names in the child", child_client, NULL, "stream");
			CHECK_EQUAL("write to the server", write(child_client, "hello", 5), 5);
			check_maker("the maker of a pair, in the child", echo[1], check.pid);
			CHECK_EQUAL("the answer", write(orders[1], "k", 1), 1);
		}
	}
}

static void *echoes(void *unused)
{
	(void)unused;
	while (!closing) {
		uint64_t word = check_word(77, echoed), back = 0;

		CHECK_EQUAL("write to the child", write(echo[0], &word, 8), 8);
		CHECK_EQUAL("read from the child", recv(echo[0], &back, 8, MSG_WAITALL), 8);
		CHECK(back == word, "an echo is wrong");
		echoed++;
		check_sleep(2);
	}
	return NULL;
}

/* Calls that wait until the very end. */
static void *waits(void *argument)
{
	long which = (long)argument;
	int fd = waiting[which][0];
	char byte = 0;

	switch (which) {
	case 0:
		CHECK_EQUAL("recv that waits", recv(fd, &byte, 1, 0), 1);
		break;
	case 1: {
		struct pollfd one = { fd, POLLIN, 0 };

		CHECK_EQUAL("poll that waits", poll(&one, 1, -1), 1);
		CHECK_EQUAL("read after poll", read(fd, &byte, 1), 1);
		break;
	}
	case 2: {
		struct iovec vector = { &byte, 1 };
		struct msghdr message = { .msg_iov = &vector, .msg_iovlen = 1 };

		CHECK_EQUAL("recvmsg that waits", recvmsg(fd, &message, 0), 1);
		break;
	}
	default: {
		int got = CHECK_CALL("accept that waits", accept(accepting, NULL, NULL));

		CHECK_EQUAL("read from the accepted one", read(got, &byte, 1), 1);
		close(got);
	}
	}
	CHECK_EQUAL("what a call waited for", byte, 'w');
	woken++;
	return NULL;
}

static void prepare_files(void)
{
	int files[4], inner[2];

	pair(rights, SOCK_STREAM);
	CHECK_CALL("pipe", pipe(kept_pipe));
	kept_event = CHECK_CALL("eventfd", eventfd(5, 0));
	/* A file that is open nowhere else, at a position; others that are open here too. */
	files[0] = CHECK_CALL("open", open(check.log, O_RDONLY));
	position = CHECK_CALL("lseek", lseek(files[0], 3, SEEK_SET));
	files[1] = kept_pipe[0];
	files[2] = kept_event;
	CHECK_EQUAL("write", write(rights[1], "before", 6), 6);
	send_control(rights[1], 'f', files, 3, NULL);
	CHECK_EQUAL("write", write(rights[1], "after", 5), 5);
	close(files[0]);
	/* A socket on its way in another one, with something in it. */
	pair(nested, SOCK_SEQPACKET);
	pair(inner, SOCK_STREAM);
	CHECK_EQUAL("write", write(inner[1], "inner", 5), 5);
	send_control(nested[1], 'n', &inner[0], 1, NULL);
	close(inner[0]);
	nested[1] = (close(nested[1]), inner[1]);
}

static void check_files(void)
{
	char text[16] = "";
	int files[4] = { -1, -1, -1, -1 };
	uint64_t count = 0;

	CHECK_EQUAL("bytes before the files", recv(rights[0], text, 6, MSG_DONTWAIT), 6);
	CHECK(!memcmp(text, "before", 6), "bytes before the files: %s", text);
	CHECK_EQUAL("files on their way", receive_control("a file on its way", rights[0], 'f', files, NULL), 3);
	CHECK_EQUAL("position of a file on its way", lseek(files[0], 0, SEEK_CUR), position);
	CHECK_EQUAL("read a file on its way", read(files[0], text, 2), 2);
	CHECK(!memcmp(text, "DY", 2), "a file on its way has other contents");
	CHECK_EQUAL("write", write(kept_pipe[1], "pipe", 4), 4);
	CHECK_EQUAL("read a pipe on its way", read(files[1], text, 4), 4);
	CHECK_EQUAL("write", write(kept_event, &(uint64_t){ 2 }, 8), 8);
	CHECK_EQUAL("read an eventfd on its way", read(files[2], &count, 8), 8);
	CHECK_EQUAL("an eventfd on its way", count, 7);
	CHECK_EQUAL("bytes after the files", recv(rights[0], text, sizeof(text), MSG_DONTWAIT), 5);
	CHECK(!memcmp(text, "after", 5), "bytes after the files");
	check_empty("behind the files", rights[0]);
	CHECK_EQUAL("sockets on their way", receive_control("a socket on its way", nested[0], 'n', files, NULL), 1);
	CHECK_EQUAL("bytes in a socket on its way", recv(files[0], text, sizeof(text), MSG_DONTWAIT), 5);
	CHECK(!memcmp(text, "inner", 5), "bytes in a socket on its way");
	check_maker("the maker of a socket on its way", files[0], check.pid);
	CHECK_EQUAL("write", write(files[0], "back", 4), 4);
	CHECK_EQUAL("read", recv(nested[1], text, sizeof(text), MSG_DONTWAIT), 4);
	CHECK_EQUAL("the end of a socket whose peer is closed", recv(nested[0], text, 1, 0), 0);
}

static void prepare_settings(void)
{
	struct timeval time = { 3, 500000 };

	pair(settings, SOCK_STREAM | SOCK_NONBLOCK);
	set(settings[0], SO_SNDBUF, 50000);
	set(settings[0], SO_RCVBUF, 70000);
	set(settings[0], SO_PASSCRED, 1);
	set(settings[0], SO_TIMESTAMPNS, 1);
	set(settings[1], SO_TIMESTAMP, 1);
	CHECK_CALL("SO_RCVTIMEO", setsockopt(settings[0], SOL_SOCKET, SO_RCVTIMEO, &time, sizeof(time)));
	time = (struct timeval){ 7, 0 };
	CHECK_CALL("SO_SNDTIMEO", setsockopt(settings[0], SOL_SOCKET, SO_SNDTIMEO, &time, sizeof(time)));
	CHECK_EQUAL("write", write(settings[1], "0123456789", 10), 10);
	set(settings[0], SO_PEEK_OFF, 4);
}

static void check_settings(void)
{
	struct timeval time = { 0, 0 };
	socklen_t length = sizeof(time);
	char text[16] = "";

	CHECK_EQUAL("SO_SNDBUF", option(settings[0], SO_SNDBUF), 100000);
	CHECK_EQUAL("SO_RCVBUF", option(settings[0], SO_RCVBUF), 140000);
	CHECK_EQUAL("SO_PASSCRED", option(settings[0], SO_PASSCRED), 1);
	CHECK_EQUAL("SO_PASSCRED of the other", option(settings[1], SO_PASSCRED), 0);
	CHECK_EQUAL("SO_TIMESTAMPNS", option(settings[0], SO_TIMESTAMPNS), 1);
	CHECK_EQUAL("SO_TIMESTAMP", option(settings[0], SO_TIMESTAMP), 0);
	CHECK_EQUAL("SO_TIMESTAMP of the other", option(settings[1], SO_TIMESTAMP), 1);
	CHECK_CALL("SO_RCVTIMEO", getsockopt(settings[0], SOL_SOCKET, SO_RCVTIMEO, &time, &length));
	CHECK_EQUAL("SO_RCVTIMEO", time.tv_sec * 1000000 + time.tv_usec, 3500000);
	CHECK_CALL("SO_SNDTIMEO", getsockopt(settings[0], SOL_SOCKET, SO_SNDTIMEO, &time, &length));
	CHECK_EQUAL("SO_SNDTIMEO", time.tv_sec * 1000000 + time.tv_usec, 7000000);
	CHECK_EQUAL("SO_PEEK_OFF", option(settings[0], SO_PEEK_OFF), 4);
	CHECK_EQUAL("O_NONBLOCK", fcntl(settings[0], F_GETFL) & O_NONBLOCK, O_NONBLOCK);
	CHECK_EQUAL("SO_TYPE", option(loose[2], SO_TYPE), SOCK_SEQPACKET);
	CHECK_EQUAL("SO_ERROR", option(settings[0], SO_ERROR), 0);
	CHECK_EQUAL("peek", recv(settings[0], text, 3, MSG_PEEK), 3);
	CHECK(!memcmp(text, "456", 3), "peek: %s", text);
	CHECK_EQUAL("SO_PEEK_OFF after a peek", option(settings[0], SO_PEEK_OFF), 7);
	set(settings[0], SO_PEEK_OFF, -1);
	CHECK_EQUAL("recv", recv(settings[0], text, 16, 0), 10);
	CHECK(!memcmp(text, "0123456789", 10), "recv: %s", text);
}

static void prepare_names(void)
{
	struct sockaddr_un address;
	socklen_t length = name_of(&address, "datagrams");
	int gone;

	listener = make(SOCK_STREAM);
	name(listener, "stream");
	CHECK_CALL("listen", listen(listener, 5));
	client = make(SOCK_STREAM);
	join(client, "stream");
	server = CHECK_CALL("accept", accept(listener, NULL, NULL));
	CHECK_EQUAL("write", write(client, "to the server", 13), 13);
	CHECK_EQUAL("write", write(server, "to the client", 13), 13);
	server_datagrams = make(SOCK_DGRAM);
	name(server_datagrams, "datagrams");
	named_client = make(SOCK_DGRAM);
	name(named_client, "client");
	join(named_client, "datagrams");
	send_packets(named_client, 300);
	one_way = make(SOCK_DGRAM);
	CHECK_EQUAL("sendto", sendto(one_way, "one way", 7, 0, (void *)&address, length), 7);
	/* A sender that has gone. */
	stranger_box = make(SOCK_DGRAM);
	name(stranger_box, "box");
	gone = make(SOCK_DGRAM);
	length = name_of(&address, "box");
	CHECK_EQUAL("sendto", sendto(gone, "farewell", 8, 0, (void *)&address, length), 8);
	close(gone);
	accepting = make(SOCK_SEQPACKET);
	name(accepting, "packets");
	CHECK_CALL("listen", listen(accepting, 5));
}

static void check_connections(void)
{
	struct sockaddr_un address;
	socklen_t length = sizeof(address);
	char text[32] = "";
	int fd;

	check_names("names of a client", client, NULL, "stream");
	check_names("names of a server", server, "stream", NULL);
	check_maker("the maker of a client", server, check.pid);
	check_maker("the listener", client, check.pid);
	check_maker("the child as a client", child_server, child);
	CHECK_EQUAL("recv", recv(server, text, sizeof(text), MSG_DONTWAIT), 13);
	CHECK(!memcmp(text, "to the server", 13), "recv: %s", text);
	CHECK_EQUAL("recv", recv(client, text, sizeof(text), MSG_DONTWAIT), 13);
	CHECK(!memcmp(text, "to the client", 13), "recv: %s", text);
	CHECK_EQUAL("write", write(server, "more", 4), 4);
	CHECK_EQUAL("read", read(client, text, sizeof(text)), 4);
	/* The name still leads to the listener. */
	fd = make(SOCK_STREAM);
	join(fd, "stream");
	CHECK_EQUAL("write", write(fd, "new", 3), 3);
	fd = CHECK_CALL("accept", accept(listener, NULL, NULL));
	CHECK_EQUAL("read", read(fd, text, sizeof(text)), 3);
	for (int i = 0; i < PACKETS; i++) {
		length = sizeof(address);
		CHECK_EQUAL("a packet of a named one",
			    recvfrom(server_datagrams, buffer, sizeof(buffer), MSG_DONTWAIT, (void *)&address, &length),
			    lengths[i]);
		check_filled("a packet of a named one", buffer, lengths[i], 300 + i);
		check_address("the sender of a packet", &address, length, "client");
	}
	length = sizeof(address);
	CHECK_EQUAL("a packet of one without a name",
		    recvfrom(server_datagrams, text, sizeof(text), MSG_DONTWAIT, (void *)&address, &length), 7);
	check_address("its sender", &address, length, NULL);
	check_empty("datagrams", server_datagrams);
	CHECK_EQUAL("send", send(named_client, "again", 5, 0), 5);
	CHECK_EQUAL("recv", recv(server_datagrams, text, sizeof(text), MSG_DONTWAIT), 5);
	CHECK_EQUAL("a packet of one that has gone", recv(stranger_box, text, sizeof(text), MSG_DONTWAIT), 8);
	CHECK(!memcmp(text, "farewell", 8), "a packet of one that has gone");
	check_empty("box", stranger_box);
}

static void check_credentials(void)
{
	struct ucred who = { 0, 12345, 12345 };
	int files[4];

	for (int i = 0; i < 2; i++) {
		receive_control("credentials", credentials[0], 'c' + i, files, &who);
		CHECK_EQUAL("PID of the sender", who.pid, child);
		CHECK_EQUAL("user of the sender", who.uid, getuid());
		CHECK_EQUAL("group of the sender", who.gid, getgid());
		who = (struct ucred){ 0, 12345, 12345 };
	}
	check_empty("credentials", credentials[0]);
}

static void check_halves(void)
{
	char text[16] = "";

	CHECK_EQUAL("what a half-closed one has sent", recv(half[0], text, sizeof(text), 0), 4);
	CHECK_EQUAL("the end of a half-closed one", recv(half[0], text, sizeof(text), 0), 0);
	CHECK(send(half[1], "x", 1, MSG_NOSIGNAL) < 0 && errno == EPIPE, "a half-closed one sends");
	CHECK_EQUAL("the other direction", send(half[0], "back", 4, 0), 4);
	CHECK_EQUAL("the other direction", recv(half[1], text, sizeof(text), MSG_DONTWAIT), 4);
	CHECK_EQUAL("what a closed one has sent", recv(closed, text, sizeof(text), 0), 4);
	CHECK_EQUAL("the end of a closed one", recv(closed, text, sizeof(text), 0), 0);
	CHECK(send(closed, "x", 1, MSG_NOSIGNAL) < 0 && errno == EPIPE, "to a closed one");
	CHECK_EQUAL("both shut", recv(both_shut[0], text, sizeof(text), 0), 0);
	CHECK_EQUAL("both shut", recv(both_shut[1], text, sizeof(text), 0), 0);
}

static void prepare(void)
{
	char byte;
	int ends[2];

	pair(stream, SOCK_STREAM);
	pair(packets, SOCK_SEQPACKET);
	pair(datagrams, SOCK_DGRAM);
	filled[0] = fill(stream[0], 1);
	filled[1] = fill(stream[1], 2);
	/* Half of a piece has been read. */
	drain("stream", stream[1], 1, 0, 2408);
	send_packets(packets[0], 100);
	send_packets(datagrams[0], 200);
	send_packets(datagrams[1], 250);
	pair(half, SOCK_STREAM);
	CHECK_EQUAL("write", write(half[1], "half", 4), 4);
	CHECK_CALL("shutdown", shutdown(half[1], SHUT_WR));
	pair(ends, SOCK_STREAM);
	CHECK_EQUAL("write", write(ends[1], "last", 4), 4);
	close(ends[1]);
	closed = ends[0];
	pair(both_shut, SOCK_SEQPACKET);
	CHECK_CALL("shutdown", shutdown(both_shut[0], SHUT_RDWR));
	loose[0] = make(SOCK_STREAM);
	loose[1] = make(SOCK_DGRAM | SOCK_NONBLOCK);
	loose[2] = make(SOCK_SEQPACKET);
	prepare_files();
	prepare_settings();
	prepare_names();
	pair(echo, SOCK_STREAM);
	pair(orders, SOCK_STREAM);
	pair(credentials, SOCK_STREAM);
	set(credentials[0], SO_PASSCRED, 1);
	child = CHECK_CALL("fork", fork());
	if (!child)
		work();
	CHECK_EQUAL("the child is ready", read(orders[0], &byte, 1), 1);
	child_server = CHECK_CALL("accept", accept(listener, NULL, NULL));
}

int main(int argc, char **argv)
{
	pthread_t threads[WAITERS + 1];
	struct sockaddr_un address;
	char text[16] = "", byte;
	unsigned long long turns = 0;
	int fd, status;

	check_begin(argc, argv, "unix_sockets");
	CHECK_CALL("lseek", lseek(check.log_fd, 0, SEEK_END));
	prepare();
	for (long i = 0; i < WAITERS; i++) {
		pair(waiting[i], i == 2 ? SOCK_DGRAM : SOCK_STREAM);
		pthread_create(&threads[i], NULL, waits, (void *)i);
	}
	pthread_create(&threads[WAITERS], NULL, echoes, NULL);
	check_ready();
	while (!check_turn())
		turns++;
	closing = true;
	pthread_join(threads[WAITERS], NULL);
	CHECK_EQUAL("calls that returned too early", woken, 0);
	for (int i = 0; i < WAITERS - 1; i++)
		CHECK_EQUAL("write", write(waiting[i][1], "w", 1), 1);
	fd = make(SOCK_SEQPACKET);
	CHECK_CALL("connect", connect(fd, (void *)&address, name_of(&address, "packets")));
	CHECK_EQUAL("write", write(fd, "w", 1), 1);
	for (int i = 0; i < WAITERS; i++)
		pthread_join(threads[i], NULL);
	drain("stream", stream[1], 1, 2408, filled[0]);
	drain("stream, the other way", stream[0], 2, 0, filled[1]);
	check_empty("stream", stream[0]);
	check_empty("stream", stream[1]);
	receive_packets("packets", packets[1], 100, NULL);
	receive_packets("datagrams", datagrams[1], 200, NULL);
	receive_packets("datagrams, the other way", datagrams[0], 250, NULL);
	check_maker("the maker of a pair", stream[0], check.pid);
	check_files();
	check_settings();
	check_connections();
	check_credentials();
	check_halves();
	CHECK_EQUAL("an order", write(orders[0], "o", 1), 1);
	CHECK_EQUAL("its answer", read(orders[0], &byte, 1), 1);
	CHECK_EQUAL("from the child", recv(child_server, text, 5, MSG_WAITALL), 5);
	CHECK(!memcmp(text, "hello", 5), "from the child: %s", text);
	close(orders[0]);
	CHECK_EQUAL("the child", waitpid(child, &status, 0), child);
	(void)status;
	check_done(turns + echoed);
}
