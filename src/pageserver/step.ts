/**
 * Named steps of every change to the disk and the object store. A process can crash between any two of them. The code
 * reports each step, and the crash tests (crash.integration.test.ts in store/ and remote/, and
 * serve/repair.integration.test.ts) kill a pageserver at every step in every run. A listed step that is never reached
 * fails those tests, and an unlisted name is a type error.
 *
 * A step is reported just after its action, or just before it if its name ends in "begins".
 */

/** The named crash points in changes to the pageserver's disk. */
export const LOCAL_STEPS = [
  'import folder made',
  'imported layers written',
  'timeline folder made',
  'timeline created',
  'bulk layers written',
  'flush begins',
  'layer written',
  'index written',
  'compaction begins',
  'compacted layers written',
  'compacted index written',
  'compacted layer removed',
  'horizon written',
  'timeline deleted',
  'timeline folder removed',
] as const;

/**
 * The named crash points in rebuilding a layer from WAL. A rebuild also passes through some of compaction's crash
 * points: 'compacted index written' and all later ones.
 */
export const REPAIR_STEPS = [
  'shadow made',
  'shadow flushed',
  'layer taken over',
  'layers taken over',
  'shadow removed',
] as const;

/**
 * The named points at which tests can crash a pageserver while it updates the object store, or the local files that
 * mirror the object store.
 */
export const REMOTE_STEPS = [
  'generation taken',
  'local timeline removed',
  'other layers removed',
  'index taken',
  'generation written',
  'layer uploaded',
  'index uploaded',
  'remote index kept',
  'generation confirmed',
  'objects deleted',
  'tombstone uploaded',
  'layer fetched',
] as const;

export type Step = (typeof LOCAL_STEPS | typeof REPAIR_STEPS | typeof REMOTE_STEPS)[number];

/**
 * A test hook that is called at each named crash point. Throwing from it aborts the work, like a crash at that point.
 */
export type OnStep = (step: Step) => void;
