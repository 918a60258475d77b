/** Redmine, a project tracker in Rails. Its text columns hold class names, YAML and untyped custom values. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DEBIAN_RUBY } from '../clients/programs.ts';
import { type Application, DEVELOPMENT_PASSWORD, MARKERS, PRODUCTION_PASSWORD } from './application.ts';
import type { Browser } from './browser.ts';

const { text: M } = MARKERS;
const PEOPLE = ['Ada', 'Bruno', 'Chen', 'Dana', 'Emil', 'Fatima', 'Goran', 'Hana'];
/** The seeds have an administrator, an anonymous user and two groups. */
const FIRST_USER_ID = 5;
const PROJECTS = [1, 2, 3];

export const REDMINE: Application = {
  name: 'Redmine',
  command: [DEBIAN_RUBY, '-W0', join(import.meta.dirname, 'redmine.rb')],
  edits: [
    // Redmine's hash is SHA1(salt + SHA1(password)), with the salt in a column of its own.
    { table: 'users', column: 'salt', rule: { constant: 'dev' } },
    { table: 'users', column: 'hashed_password', rule: { constant: '6fb8b1f29db7b04f90bf9b9f2bceb46a8aeda65e' } },
    // Without the names of its blocks, "My page" loads, but is empty.
    { table: 'user_preferences', column: 'others', rule: { yaml: { '*': 'scramble', ':my_page_layout': 'keep' } } },
  ],
  accountQuery: 'SELECT login FROM users WHERE admin AND status = 1 ORDER BY id LIMIT 1',
  logIn,

  async fill(browser) {
    await logIn(browser, 'admin', 'admin');
    await browser.submit('/my/password', '/my/password', {
      password: 'admin',
      new_password: PRODUCTION_PASSWORD,
      new_password_confirmation: PRODUCTION_PASSWORD,
    });
    await configure(browser);
    await addPeople(browser);
    for (const id of PROJECTS) await addProject(browser, id);
    for (const [at, name] of PEOPLE.entries()) {
      await browser.submit('/my/account', '/logout', {});
      await logIn(browser, loginOf(name), PRODUCTION_PASSWORD);
      await work(browser, at);
    }
  },

  async pages(column) {
    const [project] = await column('SELECT identifier FROM projects ORDER BY id');
    const [query] = await column('SELECT max(id) FROM queries');
    const [wiki] = await column('SELECT title FROM wiki_pages ORDER BY id');
    const ofProject = ['', '/issues', '/activity', '/roadmap', '/wiki', '/news', '/boards/1', '/settings']
      .concat('/issues/gantt', '/issues/calendar', '/issues/new', '/time_entries', '/documents')
      .concat(`/wiki/${wiki}/history`, `/wiki/${wiki}/1`)
      .map((path) => `/projects/${project}${path}`);
    return ['/', '/my/page', '/my/account', '/projects', '/issues', '/issues/1', '/issues/2', '/issues.csv']
      .concat(`/projects/${project}/issues?query_id=${query}`, '/search?q=a', '/news/1')
      .concat('/boards/1/topics/1', '/users', `/users/${FIRST_USER_ID}`, `/users/${FIRST_USER_ID}/edit`, '/groups')
      .concat('/roles/3/edit', '/settings', '/custom_fields', '/enumerations', '/workflows', ofProject);
  },

  // An administrator needs no permissions, so write as an ordinary member.
  async write(browser, column) {
    const [login] = await column(`SELECT login FROM users WHERE id = ${FIRST_USER_ID}`);
    await browser.submit('/my/account', '/logout', {});
    await logIn(browser, login!, DEVELOPMENT_PASSWORD);
    assert.match(await browser.page('/my/page'), /href="\/issues\/\d+"/);
    const issue = { project_id: 1, tracker_id: 1, subject: 'Written on the branch' };
    await browser.submit('/issues/new', '/issues', nested('issue', issue));
    await browser.submit('/issues/1', '/issues/1', { _method: 'patch', 'issue[notes]': 'Noted on the branch' });
    assert.match(await browser.page('/issues'), /Written on the branch/);
    assert.match(await browser.page('/issues/1'), /Noted on the branch/);
  },
};

function logIn(browser: Browser, username: string, password: string): Promise<void> {
  return browser.submit('/login', '/login', { username, password });
}

function loginOf(name: string): string {
  return `${name.toLowerCase()}.${M}`;
}

/** Names the fields as Rails does: `user[login]`, and `user[role_ids][]` for a list. */
function nested<Value>(parent: string, fields: Record<string, Value>): Record<string, Value> {
  const nameOf = (key: string, value: Value): string => `${parent}[${key}]${Array.isArray(value) ? '[]' : ''}`;
  return Object.fromEntries(Object.entries(fields).map(([key, value]) => [nameOf(key, value), value]));
}

async function configure(browser: Browser): Promise<void> {
  const settings = {
    app_title: `Tracker of ${M}`,
    welcome_text: `Call Ada ${M} on ${MARKERS.phone}`,
    mail_from: `ada.${M}@corp.test`,
    rest_api_enabled: 1,
    per_page_options: '25,50',
    issue_list_default_columns: ['tracker', 'status', 'subject', 'assigned_to'],
  };
  await browser.submit('/settings', '/settings/edit', nested('settings', settings));
  const fields = [
    ['User', 'Phone', 'string'],
    ['User', 'Birthday', 'date'],
    ['User', 'Salary', 'int'],
    ['Issue', 'Customer', 'list'],
    ['Issue', 'Wedding day', 'date'],
    ['Issue', 'Tax number', 'string'],
  ] as const;
  for (const [owner, name, format] of fields) {
    const field = {
      name,
      field_format: format,
      ...(format === 'list' && { possible_values: `Ines ${M}\nJon ${M}` }),
      ...(owner === 'Issue' && { is_for_all: 1, is_filter: 1, tracker_ids: [1, 2, 3] }),
    };
    const type = `${owner}CustomField`;
    await browser.submit('/custom_fields/new', '/custom_fields', { type, ...nested('custom_field', field) });
  }
}

async function addPeople(browser: Browser): Promise<void> {
  for (const name of PEOPLE) {
    await browser.submit('/users/new', '/users', {
      ...nested('user', { login: loginOf(name), firstname: `${name}${M}`, lastname: `Mc${M}` }),
      ...nested('user', { mail: `${loginOf(name)}@corp.test`, language: 'en', mail_notification: 'only_my_events' }),
      ...nested('user', { password: PRODUCTION_PASSWORD, password_confirmation: PRODUCTION_PASSWORD }),
      ...nested('user[custom_field_values]', { 1: `+${MARKERS.phone}`, 2: MARKERS.birthday, 3: MARKERS.salary }),
      ...nested('pref', { time_zone: 'Berlin', comments_sorting: 'desc' }),
    });
  }
  await browser.submit('/groups/new', '/groups', { 'group[name]': `Team of ${M}` });
}

async function addProject(browser: Browser, id: number): Promise<void> {
  const modules = ['issue_tracking', 'time_tracking', 'news', 'documents', 'wiki', 'boards', 'calendar', 'gantt'];
  const project = {
    name: `House of ${M} ${id}`,
    identifier: `${M}-${id}`,
    description: `For the family ${M}`,
    homepage: `https://${M}.test/`,
    enabled_module_names: modules,
  };
  await browser.submit('/projects/new', '/projects', nested('project', project));
  const post = (path: string, name: string, fields: Record<string, string | number | number[]>): Promise<void> =>
    browser.submit('/my/account', `/projects/${id}/${path}`, nested(name, fields));
  await post('memberships', 'membership', { user_ids: PEOPLE.map((_, at) => FIRST_USER_ID + at), role_ids: [3] });
  await post('versions', 'version', { name: `Move of ${M}`, description: `Ask ${M}`, sharing: 'none' });
  await post('issue_categories', 'issue_category', { name: `Calls of ${M}` });
  await post('boards', 'board', { name: `Ask ${M}`, description: `Questions for ${M}` });
  await post('news', 'news', { title: `${M} has married`, summary: M, description: `On ${MARKERS.weddingDay}` });
  await post('documents', 'document', { category_id: 6, title: `Contract of ${M}`, description: MARKERS.salary });
  for (const text of [`h1. ${M}\n\nSee [[Notes]]`, `h1. ${M}\n\nCall ${MARKERS.phone}`]) {
    const content = nested('content', { text, comments: `From ${M}` });
    await browser.submit('/my/account', `/projects/${id}/wiki/Wiki`, { _method: 'put', ...content });
  }
}

/** Does a day's work as the person with that index. */
async function work(browser: Browser, at: number): Promise<void> {
  const post = (action: string, fields: Parameters<Browser['submit']>[2]): Promise<void> =>
    browser.submit('/my/account', action, fields);
  for (const project of PROJECTS) {
    const id = at * PROJECTS.length + project;
    await post(`/projects/${project}/issues`, {
      ...nested('issue', { tracker_id: project, subject: `Call ${M} about ${id}`, assigned_to_id: FIRST_USER_ID }),
      ...nested('issue', { description: `${M} was born on ${MARKERS.birthday}`, fixed_version_id: project }),
      ...nested('issue', { start_date: '2024-05-01', due_date: '2024-05-20', watcher_user_ids: [FIRST_USER_ID + 1] }),
      ...nested('issue[custom_field_values]', { 4: `Ines ${M}`, 5: MARKERS.weddingDay, 6: MARKERS.taxNumber }),
    });
    await post(`/issues/${id}`, {
      _method: 'patch',
      ...nested('issue', { notes: `${M} earns ${MARKERS.salary}`, status_id: 2, subject: `Visit ${M} about ${id}` }),
      ...nested('issue', { due_date: '2024-06-01', done_ratio: 30 }),
      ...nested('issue[custom_field_values]', { 4: `Jon ${M}`, 5: MARKERS.birthday }),
      ...nested('time_entry', { hours: 1.5, activity_id: 9, comments: `With ${M}` }),
    });
  }
  await post('/boards/1/topics/new', nested('message', { subject: `Where is ${M}?`, content: MARKERS.latitude }));
  await post('/news/1/comments', { 'comment[comments]': `Congratulations, ${M}` });
  await post('/queries', {
    'query[name]': `Issues of ${M}`,
    'query[visibility]': 2,
    'f[]': ['status_id', 'subject', 'cf_5', 'cf_6'],
    ...nested('op', { status_id: 'o', subject: '~', cf_5: '>=', cf_6: '=' }),
    ...nested('v', { subject: [M], cf_5: [MARKERS.birthday], cf_6: [MARKERS.taxNumber] }),
    'c[]': ['tracker', 'subject', 'cf_4'],
    project_id: 1,
  });
  await post('/my/add_block', { block: 'timelog' });
  await post('/my/api_key', {});
}
