/* Lets a read wait beyond its time limit while the pageserver downloads or rebuilds a layer (wire.c). */
#ifndef STRATA_REPAIR_WAIT_H
#define STRATA_REPAIR_WAIT_H

#include <stdbool.h>
#include <stdint.h>

/* Replaces the connection, because only the reply to a hello says so (api/pages.ts). */
bool wire_is_repairing(int64_t deadline_ms);

#endif
