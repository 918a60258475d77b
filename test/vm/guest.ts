/**
 * An emulated machine with one CPU and no network, on the disks that ./build has written. Scripts run as root through
 * its serial console.
 */
import assert from 'node:assert/strict';
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';

const MACHINES = {
  x64: { qemu: 'qemu-system-x86_64', options: '-M q35 -cpu Westmere', console: 'ttyS0' },
  arm64: { qemu: 'qemu-system-aarch64', options: '-M virt -cpu neoverse-n1', console: 'ttyAMA0' },
};
const OPTIONS = '-smp 1 -m 4096 -nic none -nodefaults -display none -no-reboot -serial stdio';
/**
 * The guest kernel's options. `norandmaps` turns address randomization off, so that QEMU can reuse the code that it has
 * translated for an earlier process.
 */
const KERNEL_OPTIONS =
  'root=/dev/nvme0n1 rootwait rw loglevel=1 quiet panic=-1 mitigations=off norandmaps tsc=reliable ' +
  'systemd.default_timeout_start_sec=900';
/** With `rootwait`, a kernel that does not find its disk waits forever. */
const BOOT_TIMEOUT_MS = 5 * 60_000;

export type Architecture = keyof typeof MACHINES;

export class Guest {
  readonly #architecture: Architecture;
  readonly #directory: string;
  #qemu: ChildProcessWithoutNullStreams | undefined;
  #lines: AsyncIterator<string> | undefined;

  constructor(architecture: Architecture, directory: string) {
    this.#architecture = architecture;
    this.#directory = directory;
  }

  async boot(): Promise<void> {
    const { qemu, options, console } = MACHINES[this.#architecture];
    const disks = ['system', 'strata'].flatMap((name, index) => [
      ...['-drive', `file=${join(this.#directory, `${name}.img`)},format=raw,if=none,id=${name}`],
      ...['-device', `nvme-ns,drive=${name},nsid=${index + 1}`],
    ]);
    const kernel = ['-kernel', join(this.#directory, 'kernel'), '-append', `${KERNEL_OPTIONS} console=${console}`];
    const args = [...`${options} ${OPTIONS} -device nvme,serial=1`.split(' '), ...disks, ...kernel];
    this.#qemu = spawn('setpriv', ['--pdeathsig', 'KILL', qemu, ...args]);
    this.#qemu.stderr.pipe(process.stderr);
    this.#lines = createInterface({ input: this.#qemu.stdout })[Symbol.asyncIterator]();
    const deadline = setTimeout(() => {
      process.stderr.write(`the guest has not booted within ${BOOT_TIMEOUT_MS / 60_000} minutes\n`);
      void this.stop();
    }, BOOT_TIMEOUT_MS);
    await this.#read().finally(() => clearTimeout(deadline));
  }

  /** Runs a script with `bash -e`, and resolves to its output and errors. Rejects if it fails. */
  run(script: string): Promise<string> {
    this.#send(script);
    return this.#read();
  }

  /**
   * Kills QEMU as soon as the script prints a line that matches, and boots again. The guest loses its page cache, but
   * not the writes that have reached the virtual disk without a flush. Resolves to all lines printed before the cut.
   */
  async cutPowerAt(pattern: RegExp, script: string): Promise<string[]> {
    this.#send(script);
    const lines: string[] = [];
    for (let line; (line = await this.#nextLine()) !== undefined;) {
      if (this.#qemu!.killed && line.startsWith('@@')) continue;
      assert(!line.startsWith('@@exit'), `the script ended before it printed ${pattern}:\n${lines.join('\n')}`);
      lines.push(line);
      if (pattern.test(line)) this.#qemu!.kill('SIGKILL');
    }
    assert(this.#qemu!.killed, `the guest stopped:\n${lines.join('\n')}`);
    await this.stop();
    await this.boot();
    return lines;
  }

  async stop(): Promise<void> {
    const qemu = this.#qemu;
    if (qemu === undefined || qemu.exitCode !== null || qemu.signalCode !== null) return;
    qemu.kill('SIGKILL');
    await once(qemu, 'exit');
  }

  #send(script: string): void {
    this.#log(`$ ${script}`);
    this.#qemu!.stdin.write(`${Buffer.from(script).toString('base64')}\n`);
  }

  async #read(): Promise<string> {
    const lines: string[] = [];
    for (let line; (line = await this.#nextLine()) !== undefined; lines.push(line)) {
      const status = /^@@exit (\d+)/.exec(line)?.[1];
      if (status === undefined) continue;
      assert.equal(status, '0', `the script failed with status ${status}:\n${lines.join('\n')}`);
      return lines.join('\n').trim();
    }
    assert.fail(`the guest stopped:\n${lines.join('\n')}`);
  }

  async #nextLine(): Promise<string | undefined> {
    const { done, value } = await this.#lines!.next();
    if (done === true) return undefined;
    this.#log(value);
    return value;
  }

  #log(text: string): void {
    appendFileSync(join(this.#directory, 'console.log'), `${new Date().toISOString().slice(11, 19)} ${text}\n`);
  }
}
