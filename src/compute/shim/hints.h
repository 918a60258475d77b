/* Recognizes and removes hints, such as hint bits, which Postgres can compute again (hints.c). */
#ifndef STRATA_SHIM_HINTS_H
#define STRATA_SHIM_HINTS_H

#include <stdbool.h>
#include <stdint.h>

/*
 * Returns true if a page write only sets hint bits, and can therefore be skipped. `written` is the page being written,
 * and `stored` is the version that Postgres read. Both are whole pages, and need no alignment. `fork` is their fork
 * number, 0 for the main fork.
 */
bool hints_only(const uint8_t *stored, const uint8_t *written, uint32_t fork);
/*
 * Removes each hint of a main fork's page that may depend on the end of `open_xid` or a later transaction. Returns
 * false if the page may still have such a hint. `block` is its number in the relation. Changes only heap pages.
 */
bool hints_remove_since(uint8_t *page, uint32_t block, uint32_t open_xid);

#endif
