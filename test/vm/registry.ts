/** Runs in the guest, which has no network: an npm registry on the loopback address with the one package in /opt. */
import { execFileSync } from 'node:child_process';
import { createReadStream, globSync } from 'node:fs';
import { createServer } from 'node:http';

const [tarball] = globSync('/opt/registry/*.tgz');
const manifest = JSON.parse(execFileSync('tar', ['-xOf', tarball!, '--occurrence', 'package/package.json']).toString());

createServer((request, response) => {
  if (request.url!.endsWith('.tgz')) return void createReadStream(tarball!).pipe(response);
  const dist = { tarball: `http://${request.headers.host}/package.tgz` };
  response.end(JSON.stringify({ name: manifest.name, versions: { [manifest.version]: { ...manifest, dist } } }));
}).listen(Number(process.argv[2]), '127.0.0.1');
