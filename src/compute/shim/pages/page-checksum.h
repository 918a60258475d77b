/* The checksum of a cached page (page-checksum.c). */
#ifndef STRATA_SHIM_PAGE_CHECKSUM_H
#define STRATA_SHIM_PAGE_CHECKSUM_H

#include <stdint.h>

/* Initializes the checksum code. Must be called before `page_checksum`. */
void page_checksum_load(void);
/* Returns the page's checksum, which is never 0. The page needs no alignment. */
uint32_t page_checksum(const void *page);

#endif
