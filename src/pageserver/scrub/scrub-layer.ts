/**
 * Verifies a layer file: the checksum of every block, and that the footer, index, keys and values are consistent with
 * each other and with the file name (layers/layer-format.ts).
 *
 * It reads each block once and holds only one key block and one value block, so memory use is bounded by the largest
 * block. It shares only the format decoders with the read path, and fills no cache.
 */

import { compareKeys, formatKey } from '../key.ts';
import type { Key } from '../key.ts';
import { BLOCK_TYPE, decodeBlock, LayerCorruptError } from '../layers/block.ts';
import {
  decodeFooter,
  decodeIndex,
  decodeKeyBlock,
  encodeHeader,
  LAYER_FOOTER_BYTES,
  LAYER_HEADER_BYTES,
} from '../layers/layer-format.ts';
import type { LayerDescription, LayerFooter, LayerIndex, SectionIndex } from '../layers/layer-format.ts';
import { VALUE_KIND } from '../value.ts';

export interface Corruption {
  /** The byte offset of the corruption in the file. */
  readonly offset: number;
  readonly reason: string;
}

export interface LayerBytes {
  readonly sizeBytes: number;
  /** Reads exactly `length` bytes. A short read counts as corruption. */
  read(offset: number, length: number): Promise<Buffer>;
}

/** The number of corruptions after which scrub stops checking a layer. */
const CORRUPTIONS_MAX = 20;

/** Returns the corruptions found in a layer. One corruption may hide others. `name` is used in messages. */
export async function verifyLayer(
  layer: LayerDescription,
  timelineId: string,
  bytes: LayerBytes,
  name: string,
): Promise<Corruption[]> {
  const check = new LayerCheck(layer, timelineId, bytes, name);
  await check.run();
  return check.damages;
}

class LayerCheck {
  readonly damages: Corruption[] = [];
  readonly #layer: LayerDescription;
  readonly #timelineId: string;
  readonly #bytes: LayerBytes;
  readonly #name: string;

  constructor(layer: LayerDescription, timelineId: string, bytes: LayerBytes, name: string) {
    this.#layer = layer;
    this.#timelineId = timelineId;
    this.#bytes = bytes;
    this.#name = name;
  }

  async run(): Promise<void> {
    const { sizeBytes } = this.#bytes;
    if (sizeBytes !== this.#layer.sizeBytes) {
      this.#add(0, `it has ${sizeBytes} bytes, but the timeline's index specifies ${this.#layer.sizeBytes}`);
    }
    if (sizeBytes < LAYER_HEADER_BYTES + LAYER_FOOTER_BYTES) return this.#add(0, 'it is too short to be a layer');
    const header = await this.#bytes.read(0, LAYER_HEADER_BYTES);
    if (!header.equals(encodeHeader(this.#layer.kind)))
      this.#add(0, `it does not begin with the header of a ${this.#layer.kind} layer`);
    const footerOffset = sizeBytes - LAYER_FOOTER_BYTES;
    const found = await this.#trying(footerOffset, async () => {
      const footer = decodeFooter(await this.#bytes.read(footerOffset, LAYER_FOOTER_BYTES), this.#name, footerOffset);
      this.#checkFooter(footer, footerOffset);
      const { indexOffset, indexLength } = footer;
      if (indexOffset + indexLength !== footerOffset)
        throw this.#damage(footerOffset, 'the index does not end where the footer begins');
      const content = decodeBlock(
        await this.#bytes.read(indexOffset, indexLength),
        BLOCK_TYPE.index,
        this.#name,
        indexOffset,
      );
      return { footer, index: decodeIndex(content, this.#name, indexOffset) };
    });
    if (found === undefined) return;
    this.#checkPlaces(found.footer, found.index);
    if (this.damages.length > 0 && found.footer.indexOffset > sizeBytes) return;
    await this.#checkContent(found.footer, found.index);
  }

  #checkFooter(footer: LayerFooter, offset: number): void {
    const { kind, keyStart, keyEnd, lsnStart, lsnEnd } = this.#layer;
    const isAsNamed =
      footer.kind === kind &&
      compareKeys(footer.keyStart, keyStart) === 0 &&
      compareKeys(footer.keyEnd, keyEnd) === 0 &&
      footer.lsnStart === lsnStart &&
      footer.lsnEnd === lsnEnd;
    if (!isAsNamed) this.#add(offset, 'the kind or range in its footer does not match its name');
    if (footer.timelineId !== this.#timelineId) this.#add(offset, `it belongs to timeline ${footer.timelineId}`);
  }

  /** Checks that the layer file's blocks cover all bytes between its header and its index, without gaps. */
  #checkPlaces({ indexOffset }: LayerFooter, index: LayerIndex): void {
    const places: (readonly [offset: number, length: number])[] = [];
    for (const section of [index.history, index.newest]) {
      section.keyBlockOffsets.forEach((offset, i) => places.push([offset, section.keyBlockLengths[i]!]));
      section.valueBlockOffsets.forEach((offset, i) => places.push([offset, section.valueBlockLengths[i]!]));
    }
    places.sort((a, b) => a[0] - b[0]);
    let end = LAYER_HEADER_BYTES;
    for (const [offset, length] of places) {
      if (offset !== end) return this.#add(end, `the index lists no block here, but one at ${offset}`);
      end = offset + length;
    }
    if (end !== indexOffset) this.#add(end, `the blocks end here, but the index begins at ${indexOffset}`);
  }

  async #checkContent(footer: LayerFooter, index: LayerIndex): Promise<void> {
    const history = await this.#checkSection(footer, index.history, false);
    const newest = await this.#checkSection(footer, index.newest, true);
    if (this.damages.length > 0 || history === undefined || newest === undefined) return;
    const entryCount = history.entryCount + newest.entryCount;
    const valueBytes = history.valueBytes + newest.valueBytes;
    const { indexOffset } = footer;
    if (entryCount !== footer.entryCount) {
      this.#add(indexOffset, `it has ${entryCount} entries, but its footer specifies ${footer.entryCount}`);
    }
    if (valueBytes !== footer.valueBytes) {
      this.#add(indexOffset, `its values have ${valueBytes} bytes, but its footer specifies ${footer.valueBytes}`);
    }
  }

  /** Checks one section of a layer file and returns its totals, or undefined if corruption prevents counting them. */
  async #checkSection(
    footer: LayerFooter,
    section: SectionIndex,
    isNewest: boolean,
  ): Promise<{ entryCount: number; valueBytes: number } | undefined> {
    const values = new ValueBlocks(section, (offset, length) => this.#block(offset, length, BLOCK_TYPE.values));
    let entryCount = 0;
    let valueBytes = 0;
    let lastKey: Key | undefined;
    let lastLsn = 0;
    let isComplete = true;
    for (let number = 0; number < section.firstKeys.count && this.damages.length < CORRUPTIONS_MAX; number++) {
      const offset = section.keyBlockOffsets[number]!;
      const content = await this.#block(offset, section.keyBlockLengths[number]!, BLOCK_TYPE.keys);
      const block = await this.#trying(offset, async () =>
        content === undefined ? undefined : decodeKeyBlock(content, footer.lsnStart, this.#name, offset),
      );
      if (block === undefined) {
        isComplete = false;
        values.lost();
        continue;
      }
      const beginsSo =
        block.keys.count > 0 &&
        section.firstKeys.compare(number, block.keys.get(0)) === 0 &&
        section.firstLsns[number] === block.lsns[0];
      if (!beginsSo) this.#add(offset, 'the key block’s first entry does not match the index');
      const newestLsn = block.lsns.reduce((newest, lsn) => Math.max(newest, lsn), 0);
      if (newestLsn !== section.newestLsns[number])
        this.#add(offset, 'the key block’s newest LSN does not match the index');
      for (let i = 0; i < block.keys.count; i++) {
        const key = block.keys.get(i);
        const order = lastKey === undefined ? -1 : compareKeys(lastKey, key);
        if (order > 0) this.#add(offset, `key ${formatKey(key)} comes after ${formatKey(lastKey!)}`);
        if (compareKeys(key, footer.keyStart) < 0 || compareKeys(key, footer.keyEnd) >= 0) {
          this.#add(offset, `key ${formatKey(key)} is not in the layer's range`);
        }
        if (order !== 0) lastLsn = 0;
        lastKey = key;
        for (let entry = block.entryStart[i]!; entry < block.entryStart[i + 1]!; entry++) {
          const lsn = block.lsns[entry]!;
          const kind = block.kinds[entry]!;
          const length = block.valueLengths[entry]!;
          if (lsn < lastLsn || lsn < footer.lsnStart || lsn >= footer.lsnEnd) {
            this.#add(offset, `an LSN of key ${formatKey(key)} is out of order, or not in the layer's range`);
          }
          if (isNewest && (lastLsn !== 0 || kind !== VALUE_KIND.image)) {
            this.#add(offset, `key ${formatKey(key)} has more than one image among the newest`);
          }
          lastLsn = lsn;
          const wrong = await values.take(block.valueBlocks[entry]!, block.valueOffsets[entry]!, length, kind);
          if (wrong !== undefined) this.#add(offset, `${wrong} (key ${formatKey(key)})`);
          entryCount++;
          valueBytes += length;
          if (this.damages.length >= CORRUPTIONS_MAX) return undefined;
        }
      }
    }
    // Also verify the layer file's value blocks that no readable key references.
    const hasUnused = await values.rest();
    if (!isComplete) return undefined;
    if (hasUnused && this.damages.length === 0)
      this.#add(footer.indexOffset, 'some values are not referenced by any entry');
    return { entryCount, valueBytes };
  }

  async #block(offset: number, length: number, type: number): Promise<Buffer | undefined> {
    return this.#trying(offset, async () =>
      decodeBlock(await this.#bytes.read(offset, length), type, this.#name, offset),
    );
  }

  async #trying<T>(offset: number, work: () => Promise<T>): Promise<T | undefined> {
    try {
      return await work();
    } catch (error) {
      if (error instanceof LayerCorruptError) this.#add(error.offset, error.reason);
      else if (error instanceof RangeError) this.#add(offset, error.message);
      else throw error;
      return undefined;
    }
  }

  #damage(offset: number, reason: string): LayerCorruptError {
    return new LayerCorruptError(this.#name, offset, reason);
  }

  #add(offset: number, reason: string): void {
    if (this.damages.length < CORRUPTIONS_MAX) this.damages.push({ offset, reason });
  }
}

/** Walks the value blocks of one section of a layer file, in the order that its keys reference them. */
class ValueBlocks {
  readonly #index: SectionIndex;
  readonly #read: (offset: number, length: number) => Promise<Buffer | undefined>;
  #number = -1;
  #content: Buffer | undefined;
  #at = 0;
  /** True after an unreadable key block in the layer file, when the position of the next value is unknown. */
  #isLost = false;

  constructor(index: SectionIndex, read: (offset: number, length: number) => Promise<Buffer | undefined>) {
    this.#index = index;
    this.#read = read;
  }

  /**
   * Records that scrub could not read a key block of the layer file, and so skips the values that it lists. Scrub
   * normally checks that each value starts where the previous one ended. That check is suspended for the next value.
   */
  lost(): void {
    this.#isLost = true;
  }

  /**
   * Checks the next value. Returns the problem, or undefined if the value is valid or its block was already reported as
   * corrupt.
   */
  async take(number: number, offset: number, length: number, kind: number): Promise<string | undefined> {
    if (number >= this.#index.valueBlockOffsets.length) {
      return `an entry refers to value block ${number} of ${this.#index.valueBlockOffsets.length}`;
    }
    if (number < this.#number) return `an entry refers to value block ${number} after ${this.#number}`;
    let wrong: string | undefined;
    while (this.#number < number) {
      if (this.#content !== undefined && this.#at !== this.#content.length && !this.#isLost) {
        wrong = `value block ${this.#number} has bytes that no entry refers to`;
      }
      await this.#next();
    }
    if (this.#content === undefined) return wrong;
    if (offset !== this.#at && !this.#isLost)
      wrong = `a value is at ${offset} of its block, but the previous value ends at ${this.#at}`;
    this.#isLost = false;
    this.#at = offset + length;
    if (this.#at > this.#content.length)
      return `a value ends at ${this.#at} of a block of ${this.#content.length} bytes`;
    if (this.#content[offset] !== kind) return `a value of kind ${this.#content[offset]} is listed as kind ${kind}`;
    return wrong;
  }

  /**
   * Verifies the value blocks that are left after all keys of this section of the layer file have been checked. Returns
   * true if they contain bytes that no key references.
   */
  async rest(): Promise<boolean> {
    let hasRest = this.#content !== undefined && this.#at !== this.#content.length;
    while (this.#number + 1 < this.#index.valueBlockOffsets.length) {
      hasRest = true;
      await this.#next();
    }
    return hasRest;
  }

  async #next(): Promise<void> {
    this.#number++;
    this.#at = 0;
    this.#content = await this.#read(
      this.#index.valueBlockOffsets[this.#number]!,
      this.#index.valueBlockLengths[this.#number]!,
    );
  }
}
