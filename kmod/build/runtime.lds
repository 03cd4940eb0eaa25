/* SPDX-License-Identifier: GPL-2.0 */
/* Joins the sections of single functions again. */
SECTIONS
{
	.text : { *(.text .text.*) }
	.rodata : { *(.rodata .rodata.*) }
	.data : { *(.data .data.*) }
	.bss : { *(.bss .bss.*) }
	/DISCARD/ : { *(.comment .modinfo .eh_frame) }
}
