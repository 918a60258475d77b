/** The annotation of a branch that a rehearsal has created. A rehearsal discards the changes of only such branches. */
export const REHEARSAL_MARK = 'strata-rehearsal';
