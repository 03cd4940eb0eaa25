/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Loads the profiles of AppArmor that apparmor_labels and needs run under, or replaces them.
 *
 *   apparmor_policy [complain | other-rules | remove]
 *
 * Guests have no compiler for profiles. So they are written here in the form in which the kernel takes them
 * (security/apparmor/policy_unpack.c and match.c). Each allows everything except what begins with a few names.
 */
#include "check.h"
#include "apparmor.h"
#include <endian.h>
#include <sys/mount.h>

#define SECURITY "/sys/kernel/security"
#define POLICY SECURITY "/apparmor/"
#define COUNT(array) (int)(sizeof(array) / sizeof((array)[0]))


enum profile_mode { ENFORCE = 0, COMPLAIN = 1, UNCONFINED = 3 };

/* Rights of a path, for its owner; others have the same, 14 bits further up. */
enum { RIGHT_READ = 4, RIGHT_ALL = 0x7f | 0x200 };
/* What begins like no path is the name of a profile, which may be changed to. */
#define RIGHT_CHANGE 0xc0000000

struct rule {
	const char *prefix;
	uint32_t rights;
};

struct policy {
	uint8_t bytes[1 << 20];
	size_t length;
};

static void policy_put(struct policy *policy, const void *bytes, size_t length)
{
	if (policy->length + length > sizeof(policy->bytes))
		abort();
	memcpy(policy->bytes + policy->length, bytes, length);
	policy->length += length;
}

static void policy_byte(struct policy *policy, uint8_t byte)
{
	policy_put(policy, &byte, 1);
}

static void policy_text(struct policy *policy, uint8_t code, const char *text)
{
	uint16_t length = htole16(strlen(text) + 1);

	policy_byte(policy, code);
	policy_put(policy, &length, 2);
	policy_put(policy, text, strlen(text) + 1);
}

enum { CODE_U32 = 2, CODE_NAME = 4, CODE_STRING = 5, CODE_BLOB = 6, CODE_STRUCT = 7, CODE_END = 8 };

static void policy_struct(struct policy *policy, const char *name)
{
	policy_text(policy, CODE_NAME, name);
	policy_byte(policy, CODE_STRUCT);
}

static void policy_number(struct policy *policy, uint32_t number)
{
	number = htole32(number);
	policy_byte(policy, CODE_U32);
	policy_put(policy, &number, 4);
}

/* A table of the automaton: 16 or 32 bits for each entry. */
static void policy_table(struct policy *policy, uint16_t id, int width, const uint32_t *entries, uint32_t count)
{
	uint16_t head[2] = { htobe16(id), htobe16(width) };
	uint32_t lengths[2] = { 0, htobe32(count) };
	static const uint8_t zeros[8];

	policy_put(policy, head, 4);
	policy_put(policy, lengths, 8);
	for (uint32_t i = 0; i < count; i++) {
		uint16_t half = htobe16(entries[i]);
		uint32_t word = htobe32(entries[i]);

		if (width == 2)
			policy_put(policy, &half, 2);
		else
			policy_put(policy, &word, 4);
	}
	policy_put(policy, zeros, -(12 + count * width) & 7);
}

/*
 * The automaton that reads a path: 0 matches nothing, 1 is the beginning, 2 has seen that no rule applies. Others have seen
 * part of a prefix, or all of one, and then stay. Each has 256 transitions of its own.
 */
static void policy_automaton(struct policy *policy, const struct rule *rules, int count)
{
	enum { STATES = 128, OTHER = 2 };
	static uint32_t rights[STATES], audit[STATES], base[STATES], otherwise[STATES];
	static uint32_t next[STATES * 256], check[STATES * 256];
	const uint32_t all = RIGHT_ALL | RIGHT_ALL << 14 | RIGHT_CHANGE;
	uint32_t states = 3, size = 0;
	uint8_t head[16] = { 0x1b, 0x5e, 0x78, 0x3d, 0, 0, 0, sizeof(head) };
	size_t start;

	memset(rights, 0, sizeof(rights));
	memset(next, 0, sizeof(next));
	memset(check, 0, sizeof(check));
	for (int i = 0; i < STATES; i++) {
		base[i] = i * 256;
		otherwise[i] = i ? OTHER : 0;
		rights[i] = i ? all : 0;
	}
	for (int i = 0; i < count; i++) {
		uint32_t state = 1;

		for (const uint8_t *at = (const uint8_t *)rules[i].prefix; *at; at++) {
			uint32_t place = state * 256 + *at;

			if (!next[place]) {
				next[place] = states++;
				check[place] = state;
			}
			state = next[place];
		}
		otherwise[state] = state;
		rights[state] = rules[i].rights | rules[i].rights << 14;
	}
	if (states > STATES)
		abort();
	policy_text(policy, CODE_NAME, "aadfa");
	policy_byte(policy, CODE_BLOB);
	start = policy->length;
	policy_put(policy, &size, 4);
	policy_put(policy, head, sizeof(head));
	policy_table(policy, 1, 4, rights, states);
	policy_table(policy, 7, 4, audit, states);
	policy_table(policy, 2, 4, base, states);
	policy_table(policy, 4, 2, otherwise, states);
	policy_table(policy, 8, 2, next, states * 256);
	policy_table(policy, 3, 2, check, states * 256);
	size = htole32(policy->length - start - 4);
	memcpy(policy->bytes + start, &size, 4);
}

static void policy_profile(struct policy *policy, const char *name, enum profile_mode mode, const struct rule *rules, int count)
{
	bool is_hat = strstr(name, "//");

	policy_text(policy, CODE_NAME, "version");
	policy_number(policy, 5);
	policy_struct(policy, "profile");
	policy_text(policy, CODE_STRING, name);
	policy_struct(policy, "flags");
	policy_number(policy, is_hat);
	policy_number(policy, mode);
	policy_number(policy, 0);
	policy_byte(policy, CODE_END);
	/* Capabilities: all are allowed, none is logged. */
	for (int i = 0; i < 4; i++)
		policy_number(policy, i ? 0 : ~0u);
	policy_struct(policy, "caps64");
	for (int i = 0; i < 4; i++)
		policy_number(policy, i ? 0 : ~0u);
	policy_byte(policy, CODE_END);
	policy_automaton(policy, rules, count);
	policy_byte(policy, CODE_END);
}

static void give(const char *path, const void *bytes, size_t length)
{
	int fd = open(path, O_WRONLY | O_CLOEXEC);

	if (fd < 0 || write(fd, bytes, length) != (ssize_t)length) {
		perror(path);
		exit(1);
	}
	close(fd);
}

int main(int argc, char **argv)
{
	static const struct rule rules[] = { { SECRET, 0 }, { TO_READ, RIGHT_READ }, { "/nowhere", 0 } };
	static const struct rule hat[] = { { SECRET, 0 }, { TO_READ, 0 } };
	static const struct rule second[] = { { "/etc/hostname", 0 } };
	const char *how = argc > 1 ? argv[1] : "";
	static struct policy policy;

	/* Guests that boot without systemd lack it. */
	if (access(POLICY, F_OK) && mount("securityfs", SECURITY, "securityfs", 0, NULL)) {
		perror(SECURITY);
		return 1;
	}
	if (!strcmp(how, "remove")) {
		give(POLICY ".remove", "pmig-test", sizeof("pmig-test"));
		return 0;
	}
	policy_profile(&policy, "pmig-test", strcmp(how, "complain") ? ENFORCE : COMPLAIN, rules,
		       COUNT(rules) - !!strcmp(how, "other-rules"));
	policy_profile(&policy, "pmig-test//hat", ENFORCE, hat, COUNT(hat));
	policy_profile(&policy, "pmig-second", ENFORCE, second, COUNT(second));
	policy_profile(&policy, "pmig-complain", COMPLAIN, rules, COUNT(rules));
	policy_profile(&policy, "pmig-free", UNCONFINED, NULL, 0);
	give(POLICY ".replace", policy.bytes, policy.length);
	return 0;
}
