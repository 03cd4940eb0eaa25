/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Segments that a program makes for itself, as wine does: a local descriptor table, and in each thread one of its own, which
 * only a 32-bit call makes. Each thread reads its memory through them all the time, and loads them anew.
 */
#include "check.h"
#include <asm/ldt.h>
#include <sys/mman.h>
#include <sys/syscall.h>

enum { SET_THREAD_AREA = 243, GET_THREAD_AREA = 244, THREADS = 3, PLACES = 64, GDT = 0, LDT = 4 };

#define SELECTOR(number, table) ((number) << 3 | (table) | 3)

static const struct user_desc common[] = {
	{ .entry_number = 0, .limit = 0xfffff, .seg_32bit = 1, .limit_in_pages = 1 },
	{ .entry_number = 7, .limit = 4095, .seg_32bit = 1, .contents = MODIFY_LDT_CONTENTS_CODE, .read_exec_only = 1 },
	{ .entry_number = 9, .limit = 1, .seg_32bit = 1, .contents = 3, .seg_not_present = 1, .useable = 1 },
	{ .entry_number = 40, .limit = 4095, .seg_32bit = 1, .contents = MODIFY_LDT_CONTENTS_STACK },
};

/* What 32 bits can address: a page for each thread. */
static uint32_t *low;
static uint64_t table[PLACES];
static atomic_int prepared;
static atomic_bool over;

static int call_in_32_bits(int number, struct user_desc *area)
{
	int result;

	__asm__ volatile("int $0x80" : "=a"(result) : "a"(number), "b"(area) : "memory", "r8", "r9", "r10", "r11");
	return result;
}

static uint16_t selector(void)
{
	uint16_t selector;

	__asm__ volatile("mov %%gs, %0" : "=r"(selector));
	return selector;
}

static void load(uint16_t selector)
{
	__asm__ volatile("mov %0, %%gs" ::"r"(selector) : "memory");
}

static uint32_t first_word(void)
{
	uint32_t word;

	__asm__ volatile("mov %%gs:0, %0" : "=r"(word)::"memory");
	return word;
}

static void *with_segment(void *argument)
{
	uint32_t *page = argument, number = page[0];
	/* The call wants its argument where 32 bits can address it. */
	struct user_desc *area = (void *)(page + 16), first;
	int result;

	*area = (struct user_desc){ .entry_number = -1, .base_addr = (uintptr_t)page, .limit = 4095, .seg_32bit = 1 };
	result = call_in_32_bits(SET_THREAD_AREA, area);
	if (result) {
		check_log("SKIP set_thread_area: %s", strerror(-result));
		_exit(0);
	}
	first = *area;
	load(SELECTOR(first.entry_number, GDT));
	prepared++;
	while (!over) {
		CHECK_EQUAL("selector", selector(), SELECTOR(first.entry_number, GDT));
		CHECK_EQUAL("word of the thread", first_word(), number);
		load(SELECTOR(common[0].entry_number, LDT));
		CHECK_EQUAL("word of the common segment", first_word(), low[0]);
		load(SELECTOR(first.entry_number, GDT));
		CHECK_EQUAL("word of the thread, loaded again", first_word(), number);
		*area = (struct user_desc){ .entry_number = first.entry_number };
		CHECK_EQUAL("get_thread_area", call_in_32_bits(GET_THREAD_AREA, area), 0);
		CHECK(!memcmp(area, &first, sizeof(first)), "the thread has another segment: base %#x, before %#x",
		      area->base_addr, first.base_addr);
		check_sleep(5);
	}
	return NULL;
}

static void look_at_table(void)
{
	uint64_t now[PLACES];

	CHECK_EQUAL("modify_ldt", syscall(SYS_modify_ldt, 0, now, sizeof(now)), sizeof(now));
	CHECK(!memcmp(now, table, sizeof(now)), "the local descriptor table has changed");
}

int main(int argc, char **argv)
{
	unsigned long long turns = 0;
	pthread_t id[THREADS];

	check_begin(argc, argv, "ldt_segments");
	low = mmap(NULL, 4096 * (THREADS + 1), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_32BIT, -1, 0);
	CHECK(low != MAP_FAILED, "mmap: %s", strerror(errno));
	low[0] = 0x10000;
	for (size_t i = 0; i < sizeof(common) / sizeof(common[0]); i++) {
		struct user_desc one = common[i];

		one.base_addr = (uintptr_t)low;
		CHECK_EQUAL("modify_ldt", syscall(SYS_modify_ldt, 0x11, &one, sizeof(one)), 0);
	}
	CHECK_EQUAL("modify_ldt", syscall(SYS_modify_ldt, 0, table, sizeof(table)), sizeof(table));
	for (int i = 0; i < THREADS; i++) {
		uint32_t *page = low + 1024 * (i + 1);

		page[0] = 0x20000 + i;
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, with_segment, page), 0);
	}
	while (prepared < THREADS)
		check_sleep(1);
	check_ready();
	do {
		look_at_table();
		turns++;
	} while (!check_turn());
	over = true;
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	check_done(turns);
}
