/**
 * Each endpoint has its own loopback address, starting at 127.16.0.1. The proxy listens on all of them, and identifies
 * the endpoint from the address that a client connected to. An address is never reused, so an old connection string
 * cannot reach a different branch. Lower addresses are left to the operating system: Debian uses 127.0.1.1, and systemd
 * 127.0.0.53.
 */
import { db, lit } from '../metadata/query.ts';
import type { Metadata } from '../metadata/metadata.ts';

const FIRST = 0x7f_10_00_00; // 127.16.0.0, where endpoint addresses begin
const END = 0x7f_ff_ff_ff; // the limit for endpoint addresses: 127.255.255.255 is a broadcast address

/**
 * Allocates the next endpoint address. Call it in a transaction. Returns null once all 16 million are used; such an
 * endpoint is reachable only by its ID.
 */
export function newEndpointAddress(metadata: Metadata): string | null {
  const { value } = metadata.get(
    db
      .insertInto('settings')
      .values({ name: 'last-endpoint-number', value: '1' })
      .onConflict((conflict) =>
        conflict.column('name').doUpdateSet((eb) => ({
          value: eb.cast<string>(eb(eb.cast<number>('settings.value', 'integer'), '+', lit(1)), 'text'),
        })),
      )
      .returning('value'),
  )!;
  const address = FIRST + Number(value);
  return address < END ? [24, 16, 8, 0].map((shift) => (address >>> shift) & 0xff).join('.') : null;
}
