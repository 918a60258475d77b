/** The keys of the advisory locks that global-transactions.sql takes. */

/** The first key: "Shrd" in ASCII. */
const LOCKS = 0x53687264;
export const GLOBAL_LOCK = `${LOCKS}, 1`;
/** Advisory lock that is held in shared mode while a two-phase commit is being decided. */
export const DECISION_LOCK = `${LOCKS}, 2`;
