/** Verifies a layer file against its own checksums, before an upload and after a download. */

import { open } from 'node:fs/promises';
import type { FileHandle } from 'node:fs/promises';
import { crc32 } from 'node:zlib';
import { BLOCK_HEADER_BYTES, checkBlock, LayerCorruptError, storedBlockBytes } from './block.ts';
import { decodeFooter, LAYER_FOOTER_BYTES, LAYER_HEADER_BYTES } from './layer-format.ts';

/**
 * The size of each read while a layer file is verified. It spans many blocks, because an asynchronous read per block
 * would take longer than computing the block's checksum.
 */
const READ_BYTES = 512 * 1024;

/**
 * Verifies all blocks and the footer, and returns the CRC-32 of the whole file. Throws LayerCorruptError if the file is
 * corrupt.
 */
export async function checkLayer(path: string): Promise<number> {
  await using file = await open(path, 'r');
  const { size } = await file.stat();
  const footerOffset = size - LAYER_FOOTER_BYTES;
  const read = readerOf(file, path);
  let checksum = crc32(await read(0, LAYER_HEADER_BYTES));
  let at = LAYER_HEADER_BYTES;
  while (at < footerOffset) {
    const length = storedBlockBytes(await read(at, BLOCK_HEADER_BYTES));
    if (at + length > footerOffset) throw new LayerCorruptError(path, at, 'a block extends into the footer');
    const block = await read(at, length);
    checkBlock(block, path, at);
    checksum = crc32(block, checksum);
    at += length;
  }
  const footer = await read(at, LAYER_FOOTER_BYTES);
  decodeFooter(footer, path, at);
  return crc32(footer, checksum);
}

/**
 * Returns a buffered reader of the layer file, for offsets that never decrease. Each result is valid until the next
 * call.
 */
function readerOf(file: FileHandle, path: string): (offset: number, length: number) => Promise<Buffer> {
  let memory = Buffer.alloc(0);
  let [start, end] = [0, 0];
  return async (offset, length) => {
    if (offset + length > end) {
      if (length > memory.length) memory = Buffer.allocUnsafeSlow(Math.max(length, READ_BYTES));
      const { bytesRead } = await file.read(memory, 0, memory.length, offset).catch((error: NodeJS.ErrnoException) => {
        if (error.code !== 'EIO') throw error;
        throw new LayerCorruptError(path, offset, 'the disk reports an error (EIO)');
      });
      if (bytesRead < length) throw new LayerCorruptError(path, offset, 'the file is too short for a layer');
      [start, end] = [offset, offset + bytesRead];
    }
    return memory.subarray(offset - start, offset - start + length);
  };
}
