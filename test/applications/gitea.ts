/** Gitea, a code forge in Go. It has no foreign keys, and stores times as numbers and names also in lower case. */
import assert from 'node:assert/strict';
import { pbkdf2Sync } from 'node:crypto';
import { join } from 'node:path';
import { type Application, DEVELOPMENT_PASSWORD, MARKERS, PRODUCTION_PASSWORD } from './application.ts';
import type { Browser } from './browser.ts';

const { text: M } = MARKERS;
const PEOPLE = ['Ada', 'Bruno', 'Chen', 'Dana', 'Emil', 'Fatima', 'Goran', 'Hana'].map((name) => `${name}-${M}`);
const ORGANIZATION = `House-of-${M}`;
const REPOSITORIES = [`Letters-${M}`, `Taxes-${M}`];
const SALT = '64'.repeat(16);
const HASH = pbkdf2Sync(DEVELOPMENT_PASSWORD, Buffer.from(SALT, 'hex'), 50_000, 50, 'sha256');
const FIRST_REPOSITORY = "SELECT owner_name || '/' || name FROM repository WHERE id = 1";

export const GITEA: Application = {
  name: 'Gitea',
  command: [process.execPath, join(import.meta.dirname, 'gitea-instance.ts')],
  edits: [
    // Gitea's hash is PBKDF2, with the salt in a column of its own.
    { table: 'user', column: 'salt', rule: { constant: SALT } },
    { table: 'user', column: 'passwd', rule: { constant: HASH.toString('hex') } },
    // Gitea finds the owners of an organization by the name of their team.
    { table: 'team', column: 'lower_name', rule: [{ when: "lower_name = 'owners'", then: 'keep' }, 'hash'] },
  ],
  accountQuery: 'SELECT lower_name FROM "user" WHERE is_admin ORDER BY id LIMIT 1',
  logIn,

  async fill(browser) {
    const account = { login_name: 'root', password: PRODUCTION_PASSWORD, must_change_password: false };
    await apiOf(browser, 'root', 'first-password')('PATCH /admin/users/root', account);
    const api = apiOf(browser, 'root');
    await api('POST /orgs', { username: ORGANIZATION, full_name: `The ${M} family`, description: `Ask ${M}` });
    const units = ['repo.code', 'repo.issues', 'repo.pulls', 'repo.releases', 'repo.wiki', 'repo.projects'];
    const team = { name: `Team-${M}`, description: M, permission: 'write', includes_all_repositories: true, units };
    await api(`POST /orgs/${ORGANIZATION}/teams`, team);
    for (const username of PEOPLE) {
      const person = { username, email: `${username}@corp.test`, full_name: `${username} Mc${M}` };
      await api('POST /admin/users', { ...person, password: PRODUCTION_PASSWORD, must_change_password: false });
      await api(`PUT /teams/2/members/${username}`);
    }
    for (const name of REPOSITORIES) {
      const path = `/repos/${ORGANIZATION}/${name}`;
      const repository = { name, description: `For ${M}`, auto_init: true, readme: 'Default', issue_labels: 'Default' };
      await api(`POST /orgs/${ORGANIZATION}/repos`, repository);
      await api(`POST ${path}/labels`, { name: `Ask ${M}`, color: '#00aabb', description: `Waits for ${M}` });
      await api(`POST ${path}/milestones`, { title: `Wedding of ${M}`, description: `On ${MARKERS.weddingDay}` });
      await api(`POST ${path}/releases`, { tag_name: `for-${M}`, name: `Gift for ${M}`, body: `Thanks, ${M}` });
      await api(`PUT ${path}/topics/${M}`);
    }
    for (const [at, name] of PEOPLE.entries()) await work(browser, name, at);
  },

  async pages(column) {
    const [repository] = await column(FIRST_REPOSITORY);
    const [person] = await column('SELECT name FROM "user" WHERE type = 0 AND NOT is_admin ORDER BY id');
    const [organization] = await column('SELECT name FROM "user" WHERE type = 1');
    const [team] = await column('SELECT lower_name FROM team WHERE id = 2');
    const ofRepository = ['', '/issues', '/issues/1', '/issues/2', '/issues/new', '/pulls', '/labels', '/milestones']
      .concat('/milestone/1', '/stars', '/settings')
      .map((path) => `/${repository}${path}`);
    const ofOrganization = ['dashboard', 'members', 'teams', `teams/${team}`, 'settings'];
    return ['/', '/issues', '/pulls', '/milestones', '/notifications', '/explore/repos', '/explore/users']
      .concat('/user/settings', '/user/settings/account', '/user/settings/applications', '/-/admin/users')
      .concat('/-/admin/users/1', '/-/admin/repos', '/-/admin/emails', `/${person}`, `/${person}?tab=activity`)
      .concat(`/${organization}`, ...ofOrganization.map((path) => `/org/${organization}/${path}`), ofRepository);
  },

  // An administrator needs no permissions, so write as an ordinary member.
  async write(browser, column) {
    const [login] = await column('SELECT lower_name FROM "user" WHERE type = 0 AND NOT is_admin ORDER BY id');
    const [repository] = await column(FIRST_REPOSITORY);
    const api = apiOf(browser, login!, DEVELOPMENT_PASSWORD);
    await api(`POST /repos/${repository}/issues`, { title: 'Written on the branch' });
    await api(`POST /repos/${repository}/issues/1/comments`, { body: 'Noted on the branch' });
    assert.match(await browser.page(`/${repository}/issues`), /Written on the branch/);
    assert.match(await browser.page(`/${repository}/issues/1`), /Noted on the branch/);
  },
};

function logIn(browser: Browser, login: string, password: string): Promise<void> {
  return browser.submit('/user/login', '/user/login', { user_name: login, password, remember: 'on' });
}

/** Returns a client of the REST API, which takes a request such as `POST /orgs`. */
function apiOf({ origin }: Browser, login: string, password = PRODUCTION_PASSWORD) {
  const headers = { authorization: `Basic ${btoa(`${login}:${password}`)}`, 'content-type': 'application/json' };
  return async (request: string, body: object = {}): Promise<void> => {
    const [method = '', path] = request.split(' ');
    const response = await fetch(`${origin}/api/v1${path}`, { method, headers, body: JSON.stringify(body) });
    assert(response.ok, `${request} returned ${response.status}: ${await response.text()}`);
  };
}

/** Does a day's work as the person with that index. */
async function work(browser: Browser, name: string, at: number): Promise<void> {
  const api = apiOf(browser, name);
  const profile = { location: `${M}ville, ${MARKERS.latitude}`, website: `https://${M}.test/${at}` };
  await api('PATCH /user/settings', { ...profile, description: `Born on ${MARKERS.birthday}`, language: 'en-US' });
  await api('POST /user/emails', { emails: [`${name}@home.test`] });
  await api(`POST /users/${name}/tokens`, { name: `Laptop of ${M}`, scopes: ['read:issue'] });
  await api(`PUT /user/following/${PEOPLE.at(at - 1)}`);
  for (const [index, repository] of REPOSITORIES.entries()) {
    const path = `/repos/${ORGANIZATION}/${repository}`;
    const issue = `${path}/issues/${at + 1}`;
    await api(`POST ${path}/issues`, {
      ...{ title: `Call ${M} about ${at}`, body: `Call @${PEOPLE[0]} on +${MARKERS.phone}`, milestone: index + 1 },
      ...{ assignees: [PEOPLE[1]], labels: [1 + index * 8], due_date: '2024-05-20T00:00:00Z' },
    });
    await api(`POST ${issue}/comments`, { body: `${M} earns ${MARKERS.salary}` });
    await api(`PATCH ${issue}`, { title: `Visit ${M} about ${at}`, body: `${M} has the number ${MARKERS.taxNumber}` });
    await api(`POST ${issue}/times`, { time: 5400 });
    await api(`POST ${issue}/reactions`, { content: 'heart' });
    if (at % 3 === 2) await api(`PATCH ${issue}`, { state: 'closed' });
    await api(`PUT /user/starred/${ORGANIZATION}/${repository}`);
  }
  if (at < PEOPLE.length - 1) return;
  const path = `/repos/${ORGANIZATION}/${REPOSITORIES[0]}`;
  await api(`POST ${path}/contents/${M}.txt`, { content: btoa(M), message: `Greet ${M}`, new_branch: `greet-${M}` });
  await api(`POST ${path}/pulls`, { base: 'main', head: `greet-${M}`, title: `Greet ${M}`, body: `For ${M}` });
}
