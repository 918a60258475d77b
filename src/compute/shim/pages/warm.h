/* The pages that the next server is given beforehand (warm.c). */
#ifndef STRATA_SHIM_WARM_H
#define STRATA_SHIM_WARM_H

/* Writes the list of the pages in shared buffers. */
void warm_save(void);
/* A file is about to get this name. */
void warm_before_rename(const char *to);
/* Where this process is only to fetch pages: does that, and ends. */
void warm_load(void);

#endif
