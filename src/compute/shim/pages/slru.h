/* Fetches SLRU files, such as transaction statuses, on first use (slru.c). */
#ifndef STRATA_SHIM_SLRU_H
#define STRATA_SHIM_SLRU_H

/*
 * Call after opening a file. If it is an SLRU file that has not been fetched yet, fetches its contents. Returns the
 * descriptor, or -1 with errno set.
 */
int slru_opened(const char *path, int fd);

#endif
