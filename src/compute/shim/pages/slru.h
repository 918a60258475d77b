/* Transaction statuses and their like, which are fetched when they are first read (slru.c). */
#ifndef STRATA_SHIM_SLRU_H
#define STRATA_SHIM_SLRU_H

/* The file was opened: fills it when it is one of these. The descriptor, or -1 and errno. */
int slru_opened(const char *path, int fd);

#endif
