// SPDX-License-Identifier: GPL-2.0
/*
 * Lets the module describe running processes, many times as often as pmigctl could: each with the children that it has just then.
 *
 *   pids=<pid>,<pid>,...  the processes
 *   duration=<milliseconds>
 */
#include "netlink.h"

static void survey(uint32_t pid)
{
	static uint8_t bytes[1 << 16];
	uint32_t pids[8] = { pid }, count = 1;
	char path[64];
	FILE *children;

	snprintf(path, sizeof(path), "/proc/%u/task/%u/children", pid, pid);
	children = fopen(path, "re");
	CHECK(children, "%s: %s", path, strerror(errno));
	while (count < 8 && fscanf(children, "%u", &pids[count]) == 1)
		count++;
	fclose(children);
	begin(family, SURVEY, NLM_F_DUMP);
	put(PIDS, pids, count * sizeof(*pids));
	CHECK_CALL("send", send(netlink, &message, message.header.nlmsg_len, 0));
	for (size_t told = 0;;) {
		ssize_t left = CHECK_CALL("recv", recv(netlink, bytes, sizeof(bytes), 0));

		for (struct nlmsghdr *part = (void *)bytes; NLMSG_OK(part, left); part = NLMSG_NEXT(part, left)) {
			int error = -*(int *)NLMSG_DATA(part);

			if (part->nlmsg_type == family) {
				told += part->nlmsg_len;
				continue;
			}
			/* Only a child can have ended meanwhile. */
			CHECK(error ? error == ESRCH && count > 1 : told, "the survey of %u: %s", pid, strerror(error));
			return;
		}
	}
}

int main(int argc, char **argv)
{
	unsigned long long surveys = 0;

	(void)dice;
	check_begin(argc, argv, "surveys");
	find_family();
	open_netlink();
	check_ready();
	while (!check_finished())
		for (char *next = (char *)check_option("pids", ""); *next; next += *next == ',', surveys++)
			survey(strtoul(next, &next, 10));
	check_done(surveys);
}
