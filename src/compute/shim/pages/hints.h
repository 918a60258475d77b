/* Recognizes page writes that change only hints (hints.c). */
#ifndef STRATA_SHIM_HINTS_H
#define STRATA_SHIM_HINTS_H

#include <stdbool.h>
#include <stdint.h>

/*
 * True if `written` equals `stored` except for added hints, so that the write can be dropped. Both are whole pages of
 * the fork `fork` (0 is the main fork), at any alignment. `stored` is the version that Postgres read.
 */
bool hints_only(const uint8_t *stored, const uint8_t *written, uint32_t fork);

#endif
