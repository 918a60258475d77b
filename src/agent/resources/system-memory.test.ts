import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir, totalmem } from 'node:os';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { type MemoryReading, SystemMemory } from './system-memory.ts';

/**
 * Returns what `SystemMemory` reads from a fake /proc directory that contains `files`. The simulated machine has
 * 8,192,000 bytes of memory, and half of it is available. `ROOT` in a file's text is replaced by the fake directory's
 * path.
 */
function readFrom(files: Readonly<Record<string, string>>): MemoryReading {
  const root = mkdtempSync(join(tmpdir(), 'strata-memory-'));
  const meminfo = 'MemTotal:   8000 kB\nMemFree:   10 kB\nMemAvailable:   4000 kB\n';
  for (const [name, text] of Object.entries({ meminfo, ...files })) {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), text.replaceAll('ROOT', root));
  }
  try {
    return new SystemMemory(root).read();
  } finally {
    rmSync(root, { recursive: true });
  }
}

test('without a cgroup limit, the memory is that of the machine', () => {
  assert.deepEqual(readFrom({}), { totalBytes: 8_192_000, availableBytes: 4_096_000 });
  const { totalBytes, availableBytes } = new SystemMemory().read();
  assert(totalBytes > 0 && totalBytes <= totalmem() && availableBytes <= totalBytes);
});

test("a cgroup v2 ancestor's limit applies, and its page cache counts as available", () => {
  const reading = readFrom({
    'self/cgroup': '0::/system.slice/strata.service\n',
    'self/mountinfo': '35 24 0:30 / ROOT/cg rw,nosuid shared:9 - cgroup2 cgroup2 rw\n',
    'cg/system.slice/strata.service/memory.max': 'max\n',
    'cg/system.slice/memory.max': '2000000\n',
    'cg/system.slice/memory.high': 'max\n',
    'cg/system.slice/memory.current': '1900000\n',
    'cg/system.slice/memory.stat': 'file 900000\nshmem 400000\ninactive_file 300000\nactive_file 200000\n',
  });
  assert.deepEqual(reading, { totalBytes: 2_000_000, availableBytes: 600_000 });
});

test('the limit of a container applies in cgroup v1', () => {
  const reading = readFrom({
    'self/cgroup': '5:cpu,cpuacct:/docker/abc\n4:memory:/docker/abc\n0::/\n',
    'self/mountinfo': '41 35 0:36 /docker/abc ROOT/cg ro - cgroup cgroup rw,memory\n',
    'cg/memory.limit_in_bytes': '1000000\n',
    'cg/memory.usage_in_bytes': '700000\n',
    'cg/memory.stat': 'inactive_file 1\ntotal_inactive_file 50000\ntotal_active_file 20000\n',
  });
  assert.deepEqual(reading, { totalBytes: 1_000_000, availableBytes: 370_000 });
});
