import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BLOCK_SIZE, pageChecksum } from './page.ts';
import { computePageChecksum, stampPageChecksum, verifyPageChecksum } from './page-checksum.ts';

/**
 * Returns a test page that contains every byte value. The expected checksums come from running pageinspect on a page
 * built with the same formula, `(i * 7 + 3 + i / 256) % 256`.
 */
function madePage(): Buffer {
  return Buffer.from(Array.from({ length: BLOCK_SIZE }, (_, i) => (i * 7 + 3 + Math.floor(i / 256)) % 256));
}

test("checksums match pageinspect's page_checksum for low and high block numbers", () => {
  assert.equal(computePageChecksum(madePage(), 0), 34_744);
  assert.equal(computePageChecksum(madePage(), 4_000_000_000), 6_669);
});

test("a page's checksum verifies, but not after a bit flip or at another block number", () => {
  const page = madePage();
  assert.equal(verifyPageChecksum(page, 7), false);
  stampPageChecksum(page, 7);
  assert.equal(pageChecksum(page), computePageChecksum(page, 7));
  assert.ok(verifyPageChecksum(page, 7));
  assert.equal(verifyPageChecksum(page, 8), false);
  for (const at of [0, 8, 24, 4000, BLOCK_SIZE - 1]) {
    page[at]! ^= 1;
    assert.equal(verifyPageChecksum(page, 7), false, `byte ${at}`);
    page[at]! ^= 1;
  }
});

test('an uninitialized page has no checksum', () => {
  const page = Buffer.alloc(BLOCK_SIZE);
  stampPageChecksum(page, 0);
  assert.ok(page.equals(Buffer.alloc(BLOCK_SIZE)));
  assert.ok(verifyPageChecksum(page, 0));
});
