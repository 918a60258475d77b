/* Saves the list of pages in shared buffers, and prefetches those pages at the next start of Postgres (warm.c). */
#ifndef STRATA_SHIM_WARM_H
#define STRATA_SHIM_WARM_H

#include <stddef.h>

/* Writes the list of the pages in shared buffers, up to `most` of the most used ones. */
void warm_save(size_t most);
/*
 * Call before renaming a file to `to`. If this is Postgres' last rename during shutdown, saves the list of pages in
 * shared buffers for prewarming.
 */
void warm_before_rename(const char *to);
/* If this process was started only to prefetch pages, fetches them and exits. */
void warm_load(void);

#endif
