/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Pseudo terminals. One pair in use: a session that it controls, with a foreground group that answers lines. Others in
 * which bytes wait: lines, ends of file, half a line, more than the buffers hold, packets; one whose slave is closed, and one
 * whose slave was never opened.
 */
#include "check.h"
#include <asm/termbits.h>
#include <poll.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/mman.h>

pid_t tcgetpgrp(int fd);
int tcsetpgrp(int fd, pid_t group);
int ptsname_r(int fd, char *name, size_t size);

enum { BUFFER = 32768 };

struct end {
	int master, slave;
	char name[64];
	struct termios2 termios;
	struct winsize window;
};

static struct shared {
	atomic_bool stop;
	atomic_ulong turns;
	atomic_int leader, group;
} *shared;

static void set_mode(struct end *pair, bool raw)
{
	struct termios2 *t = &pair->termios;

	CHECK_CALL("TCGETS2", ioctl(pair->slave, TCGETS2, t));
	if (raw) {
		t->c_iflag = t->c_oflag = t->c_lflag = 0;
	} else {
		t->c_lflag |= ICANON | ECHO | IEXTEN | ISIG;
		t->c_oflag |= OPOST | ONLCR;
		t->c_cc[VEOL] = ';';
	}
	t->c_cc[VKILL] = 11;
	CHECK_CALL("TCSETS2", ioctl(pair->slave, TCSETS2, t));
	CHECK_CALL("TCGETS2", ioctl(pair->slave, TCGETS2, t));
}

static void make(struct end *pair, bool raw, int number)
{
	int unlock = 0;

	pair->master = CHECK_CALL("open /dev/ptmx", open("/dev/ptmx", O_RDWR | O_NOCTTY | O_NONBLOCK));
	CHECK_CALL("TIOCSPTLCK", ioctl(pair->master, TIOCSPTLCK, &unlock));
	CHECK_EQUAL("ptsname", ptsname_r(pair->master, pair->name, sizeof(pair->name)), 0);
	pair->slave = CHECK_CALL("open slave", open(pair->name, O_RDWR | O_NOCTTY | O_NONBLOCK));
	pair->window = (struct winsize){ 20 + number, 70 + number, 300, 400 };
	CHECK_CALL("TIOCSWINSZ", ioctl(pair->slave, TIOCSWINSZ, &pair->window));
	set_mode(pair, raw);
}

static void check_name(int fd, const char *name)
{
	char link[64], found[64] = "";

	snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
	CHECK_CALL("readlink", readlink(link, found, sizeof(found) - 1));
	CHECK(!strcmp(found, name), "a terminal is called %s, no longer %s", found, name);
}

static void check_pair(struct end *pair)
{
	struct termios2 termios;
	struct winsize window;
	char name[64];

	CHECK_EQUAL("ptsname", ptsname_r(pair->master, name, sizeof(name)), 0);
	CHECK(!strcmp(name, pair->name), "the terminal is %s, no longer %s", name, pair->name);
	check_name(pair->master, "/dev/ptmx");
	CHECK_CALL("TCGETS2", ioctl(pair->master, TCGETS2, &termios));
	CHECK(!memcmp(&termios, &pair->termios, sizeof(termios)), "the modes of %s differ", name);
	CHECK_CALL("TIOCGWINSZ", ioctl(pair->master, TIOCGWINSZ, &window));
	CHECK(!memcmp(&window, &pair->window, sizeof(window)), "the window of %s differs", name);
	CHECK_EQUAL("flags of a master", fcntl(pair->master, F_GETFL) & ~0100000, O_RDWR | O_NONBLOCK);
	if (pair->slave >= 0)
		check_name(pair->slave, name);
}

static void put(int fd, const char *bytes, size_t count)
{
	CHECK_EQUAL("write", write(fd, bytes, count), count);
}

/* Reads all that there is. */
static size_t take(int fd, char *bytes, size_t size)
{
	size_t sum = 0;
	ssize_t count;

	while (sum < size) {
		struct pollfd poll_fd = { fd, POLLIN, 0 };

		count = read(fd, bytes + sum, size - sum);
		if (count > 0)
			sum += count;
		else if (count == 0 || !poll(&poll_fd, 1, 300))
			break;
		else if (errno != EAGAIN)
			break;
	}
	return sum;
}

static void expect(const char *what, int fd, const char *bytes, ssize_t count)
{
	char found[256];
	ssize_t length = read(fd, found, sizeof(found));

	CHECK_EQUAL(what, length, count);
	CHECK(!memcmp(found, bytes, count), "%s: other bytes", what);
}

/* Waits until as many bytes can be read: the kernel brings them from one end to the other by and by. */
static void await_bytes(int fd, int count)
{
	int waiting;

	for (;;) {
		CHECK_CALL("FIONREAD", ioctl(fd, FIONREAD, &waiting));
		if (waiting == count)
			return;
		CHECK(waiting < count, "%d bytes wait, expected %d", waiting, count);
		check_sleep(1);
	}
}

/* Reads until the last bytes are these. */
static size_t take_until(int fd, char *bytes, size_t size, const char *last)
{
	size_t sum = 0, length = strlen(last);

	while (sum < length || memcmp(bytes + sum - length, last, length)) {
		struct pollfd poll_fd = { fd, POLLIN, 0 };
		ssize_t count = read(fd, bytes + sum, size - sum);

		if (count > 0)
			sum += count;
		else
			CHECK_EQUAL("an echo", poll(&poll_fd, 1, 60000), 1);
	}
	return sum;
}

/* Lines that wait, two of them ended by the end-of-file character, one by VEOL, one with quoted bytes, and half a line. */
static void type_lines(struct end *pair)
{
	const char typed[] = "first\nsecond\n\4part\4veol;quo\26\4\26\26\26\nted\nincompletx\177e";

	put(pair->master, typed, sizeof(typed) - 1);
}

static void check_lines(struct end *pair)
{
	expect("first line", pair->slave, "first\n", 6);
	expect("second line", pair->slave, "second\n", 7);
	expect("end of file", pair->slave, "", 0);
	expect("line with an end of file", pair->slave, "part", 4);
	expect("line with VEOL", pair->slave, "veol;", 5);
	expect("line with quoted bytes", pair->slave, "quo\4\26\nted\n", 10);
	CHECK(read(pair->slave, (char[8]){ 0 }, 8) == -1 && errno == EAGAIN, "half a line can be read");
	put(pair->master, "!\177.\n", 4);
	CHECK_EQUAL("the whole line", poll(&(struct pollfd){ pair->slave, POLLIN, 0 }, 1, 60000), 1);
	expect("the whole line", pair->slave, "incomplete.\n", 12);
}

/* A foreground group of its own answers lines; the leader of the session is in the background. */
static void answer(void)
{
	char line[128];
	int tty = CHECK_CALL("open /dev/tty", open("/dev/tty", O_RDWR));

	while (!shared->stop) {
		ssize_t count = read(0, line, sizeof(line) - 1);

		if (count < 0 && (errno == EIO || errno == EINTR))
			break;
		CHECK(count > 0, "a terminal ends: %s", strerror(errno));
		CHECK_EQUAL("foreground group", tcgetpgrp(tty), getpgrp());
		check_name(tty, "/dev/tty");
		line[count - 1] = '!';
		CHECK_EQUAL("write", write(tty, line, count), count);
		CHECK_EQUAL("write", write(1, "\n", 1), 1);
	}
	_exit(61);
}

static void lead(struct end *pair)
{
	pid_t group;
	int sid;

	CHECK_CALL("setsid", setsid());
	signal(SIGTTOU, SIG_IGN);
	signal(SIGTTIN, SIG_IGN);
	signal(SIGHUP, SIG_IGN);
	CHECK_CALL("TIOCSCTTY", ioctl(pair->slave, TIOCSCTTY, 0));
	fcntl(pair->slave, F_SETFL, 0);
	dup2(pair->slave, 0);
	dup2(pair->slave, 1);
	close(pair->slave);
	close(pair->master);
	group = CHECK_CALL("fork", fork());
	if (!group) {
		setpgid(0, 0);
		while (tcgetpgrp(0) != getpgrp())
			check_sleep(1);
		answer();
	}
	setpgid(group, group);
	CHECK_CALL("tcsetpgrp", tcsetpgrp(0, group));
	shared->group = group;
	shared->leader = getpid();
	while (!shared->stop) {
		CHECK_EQUAL("foreground group", tcgetpgrp(0), group);
		CHECK_CALL("TIOCGSID", ioctl(0, TIOCGSID, &sid));
		CHECK_EQUAL("session of the terminal", sid, getpid());
		check_name(0, pair->name);
		CHECK(read(0, (char[1]){ 0 }, 1) == -1 && errno == EIO, "the background can read");
		shared->turns++;
		check_sleep(5);
	}
	CHECK_EQUAL("waitpid", waitpid(group, &sid, 0), group);
	CHECK_EQUAL("end of the foreground group", WEXITSTATUS(sid), 61);
	_exit(60);
}

/* Without echo: what was written comes back with a mark. */
static void talk(struct end *pair, unsigned long number)
{
	char line[64], expected[64], found[64];
	size_t length, sum = 0;

	length = snprintf(line, sizeof(line), "line %lu\n", number);
	snprintf(expected, sizeof(expected), "line %lu!\r\n", number);
	put(pair->master, line, length);
	while (sum < length + 2) {
		struct pollfd poll_fd = { pair->master, POLLIN, 0 };
		ssize_t count = read(pair->master, found + sum, length + 2 - sum);

		if (count > 0)
			sum += count;
		else
			CHECK_EQUAL("an answer", poll(&poll_fd, 1, 60000), 1);
	}
	CHECK(!memcmp(found, expected, sum), "another answer than %s", expected);
}

int main(int argc, char **argv)
{
	static char sent[BUFFER], found[BUFFER], echoes[BUFFER];
	struct end used, lines, raw, full, packets, closed, unopened, twin;
	int on = 1, second, got, leader, status;
	size_t first, echoed, written, typed, sum;
	unsigned long turns = 0;

	check_begin(argc, argv, "pty_pairs");
	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	CHECK(shared != MAP_FAILED, "mmap: %s", strerror(errno));
	/* Leaves a number free below the others. */
	make(&twin, false, 0);
	type_lines(&twin);
	/* That of a character that takes one back, and of the next. */
	first = take_until(twin.master, echoes, sizeof(echoes), "\b \be");
	put(twin.slave, "abc\n", 4);
	echoed = first + take_until(twin.master, echoes + first, sizeof(echoes) - first, "abc\r\n");
	CHECK(echoed > 40, "too few echoes: %zu", echoed);

	make(&used, false, 1);
	used.termios.c_lflag &= ~ECHO;
	CHECK_CALL("TCSETS2", ioctl(used.slave, TCSETS2, &used.termios));
	make(&lines, false, 2);
	type_lines(&lines);
	await_bytes(lines.master, first);
	put(lines.slave, "abc\n", 4);
	await_bytes(lines.master, echoed);
	second = CHECK_CALL("open slave", open(lines.name, O_WRONLY | O_NOCTTY));
	CHECK_CALL("fchmod", fchmod(lines.slave, 0600));

	make(&raw, true, 3);
	for (int i = 0; i < BUFFER; i++)
		sent[i] = check_word(9, i) >> 24;
	put(raw.master, sent, 3000);
	put(raw.slave, sent + 100, 3000);
	await_bytes(raw.slave, 3000);
	make(&full, true, 4);
	written = CHECK_CALL("write to a slave", write(full.slave, sent, 11000));
	CHECK(written > 5000, "only %zu bytes fit", written);
	typed = CHECK_CALL("write to a master", write(full.master, sent + 7, 11000));
	CHECK(typed > 5000, "only %zu bytes fit", typed);

	make(&packets, true, 5);
	CHECK_CALL("TIOCPKT", ioctl(packets.master, TIOCPKT, &on));
	put(packets.slave, "a packet", 8);
	CHECK_CALL("TIOCEXCL", ioctl(packets.slave, TIOCEXCL));
	CHECK_CALL("TIOCSPTLCK", ioctl(packets.master, TIOCSPTLCK, &on));
	make(&closed, false, 6);
	put(closed.slave, "last words\n", 11);
	close(closed.slave);
	closed.slave = -1;
	unopened = closed;
	unopened.master = CHECK_CALL("open /dev/ptmx", open("/dev/ptmx", O_RDWR | O_NOCTTY | O_NONBLOCK));
	CHECK_EQUAL("ptsname", ptsname_r(unopened.master, unopened.name, sizeof(unopened.name)), 0);
	CHECK_CALL("TIOCSWINSZ", ioctl(unopened.master, TIOCSWINSZ, &unopened.window));
	CHECK_CALL("TCGETS2", ioctl(unopened.master, TCGETS2, &unopened.termios));

	leader = CHECK_CALL("fork", fork());
	if (!leader)
		lead(&used);
	close(used.slave);
	used.slave = -1;
	while (!shared->leader)
		check_sleep(1);
	close(twin.slave);
	close(twin.master);
	check_ready();

	do {
		struct end *all[] = { &used, &lines, &raw, &full, &packets, &closed, &unopened };
		struct pollfd poll_fd = { closed.master, POLLIN, 0 };
		struct stat stat;

		for (size_t i = 0; i < sizeof(all) / sizeof(*all); i++)
			check_pair(all[i]);
		talk(&used, turns);
		CHECK_EQUAL("tcgetpgrp of a master", tcgetpgrp(used.master), shared->group);
		CHECK_CALL("TIOCGSID", ioctl(used.master, TIOCGSID, &got));
		CHECK_EQUAL("session of a master", got, leader);
		CHECK_EQUAL("flags of a slave", fcntl(second, F_GETFL) & ~0100000, O_WRONLY);
		check_name(second, lines.name);
		CHECK_CALL("fstat", fstat(second, &stat));
		CHECK_EQUAL("permissions", stat.st_mode & 07777, 0600);
		CHECK_CALL("TIOCGPKT", ioctl(packets.master, TIOCGPKT, &got));
		CHECK_EQUAL("packet mode", got, 1);
		CHECK_CALL("TIOCGEXCL", ioctl(packets.slave, TIOCGEXCL, &got));
		CHECK_EQUAL("exclusive mode", got, 1);
		CHECK_CALL("TIOCGPTLCK", ioctl(packets.master, TIOCGPTLCK, &got));
		CHECK_EQUAL("lock", got, 1);
		CHECK_CALL("TIOCGPTLCK", ioctl(lines.master, TIOCGPTLCK, &got));
		CHECK_EQUAL("lock", got, 0);
		CHECK_EQUAL("poll", poll(&poll_fd, 1, 0), 1);
		CHECK_EQUAL("a closed slave", poll_fd.revents, POLLIN | POLLHUP);
		CHECK(read(unopened.master, found, 1) == -1 && errno == EAGAIN, "a slave that nobody opened is closed");
		CHECK_CALL("FIONREAD", ioctl(raw.slave, FIONREAD, &got));
		CHECK_EQUAL("bytes that wait", got, 3000);
		turns++;
	} while (!check_turn());

	sum = take(lines.master, found, sizeof(found));
	CHECK_EQUAL("echoes", sum, echoed);
	CHECK(!memcmp(found, echoes, echoed), "other echoes");
	check_lines(&lines);
	CHECK_EQUAL("raw input", take(raw.slave, found, sizeof(found)), 3000);
	CHECK(!memcmp(found, sent, 3000), "other raw input");
	CHECK_EQUAL("raw output", take(raw.master, found, sizeof(found)), 3000);
	CHECK(!memcmp(found, sent + 100, 3000), "other raw output");
	CHECK_EQUAL("much output", take(full.master, found, sizeof(found)), written);
	CHECK(!memcmp(found, sent, written), "other output");
	CHECK_EQUAL("much input", take(full.slave, found, sizeof(found)), typed);
	CHECK(!memcmp(found, sent + 7, typed), "other input");
	expect("packet", packets.master, "\0a packet", 9);
	expect("last words", closed.master, "last words\r\n", 12);
	CHECK(read(closed.master, found, 1) == -1 && errno == EIO, "a closed slave can be read");
	put(second, "x\n", 2);
	CHECK(take(lines.master, found, sizeof(found)) >= 3, "nothing is written");

	shared->stop = true;
	put(used.master, "end\n", 4);
	CHECK_EQUAL("waitpid", waitpid(leader, &status, 0), leader);
	CHECK_EQUAL("end of the leader", WEXITSTATUS(status), 60);
	CHECK(shared->turns > 0, "the leader has done nothing");
	check_done(turns);
}
