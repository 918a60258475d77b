/* Saves the list of pages in shared buffers, and prefetches those pages at the next start of Postgres (warm.c). */
#ifndef STRATA_SHIM_WARM_H
#define STRATA_SHIM_WARM_H

/* Writes the list of the most used pages in shared buffers. */
void warm_save(void);
/*
 * Call before renaming a file to `to`. If this is Postgres' last rename during shutdown, saves the list of pages in
 * shared buffers for prewarming.
 */
void warm_before_rename(const char *to);
/* If this process was started only to prefetch pages, fetches them and exits. */
void warm_load(void);

#endif
