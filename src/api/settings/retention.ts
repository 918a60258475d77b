/** The retention periods that the CLI and the API offer and the pageserver enforces. */

const HOUR_MS = 60 * 60_000;
/** The limits and the default of a project's retention period. */
export const RETENTION_MS = { min: 6 * HOUR_MS, default: 7 * 24 * HOUR_MS, max: 30 * 24 * HOUR_MS } as const;
