/**
 * Estimates memory pressure from usage samples, for computes whose memory the kernel does not limit to their current
 * size: with cgroup v1, and in a pod, whose limit is that of the maximum size. If a sample finds a compute above its
 * size, the whole time since the previous sample counts as time spent waiting for memory.
 */

export class MemoryOveruse {
  readonly #groups = new Map<string, { readonly sizeBytes: number; seconds: number; sampledAtMs?: number }>();

  /** Records the memory of a cgroup's size, and resets the time that the cgroup has spent above its size. */
  noteSize(group: string, sizeBytes: number): void {
    this.#groups.set(group, { sizeBytes, seconds: 0 });
  }

  /** Returns the time that the cgroup has spent above its size. `heldBytes` is the memory that cannot be reclaimed. */
  sample(group: string, heldBytes: number, atMs: number): number {
    const known = this.#groups.get(group);
    if (known === undefined) return 0;
    if (heldBytes > known.sizeBytes) known.seconds += (atMs - (known.sampledAtMs ?? atMs)) / 1000;
    known.sampledAtMs = atMs;
    return known.seconds;
  }
}
