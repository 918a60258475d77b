/** A Django site with users, the admin, sessions, sites, flat pages, and personal data of all types. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DEBIAN_PYTHON } from '../clients/programs.ts';
import { type Application, MARKERS, PRODUCTION_PASSWORD } from './application.ts';
import type { Browser } from './browser.ts';

const { text: M } = MARKERS;
const MEMBER_COUNT = 24;
const MODELS = ['auth/user', 'auth/group', 'sites/site', 'flatpages/flatpage', 'club/plan', 'club/member'];

export const DJANGO: Application = {
  name: 'Django',
  command: [DEBIAN_PYTHON, join(import.meta.dirname, 'django-site/manage.py')],
  edits: [],
  accountQuery: 'SELECT username FROM auth_user WHERE is_superuser AND is_active ORDER BY id LIMIT 1',
  logIn,

  async fill(browser) {
    await logIn(browser, 'admin', 'admin');
    const passwords = { new_password1: PRODUCTION_PASSWORD, new_password2: PRODUCTION_PASSWORD };
    await post(browser, 'password_change', { old_password: 'admin', ...passwords });
    await post(browser, 'sites/site/1/change', { domain: `${M}.test`, name: `Club of ${M}` });
    const page = { url: `/${M}/`, title: `In memory of ${M}`, content: `Born on ${MARKERS.birthday}`, sites: 1 };
    await post(browser, 'flatpages/flatpage/add', page);
    for (let n = 1; n <= MEMBER_COUNT; n++) await addMember(browser, n);
  },

  async pages(column) {
    const ofModels = MODELS.flatMap((model) => ['', 'add/', '1/change/', '1/history/'].map((to) => `${model}/${to}`));
    return ['', 'auth/user/2/change/', 'auth/user/2/history/', ...ofModels]
      .map((path) => `/admin/${path}`)
      .concat('/about/', '/families/', await column('SELECT url FROM django_flatpage WHERE id = 2'));
  },

  async write(browser) {
    await post(browser, 'flatpages/flatpage/add', { url: '/new/', title: 'New', content: 'On the branch', sites: 1 });
    assert.equal(await browser.page('/new/'), 'On the branch');
  },
};

function logIn(browser: Browser, username: string, password: string): Promise<void> {
  return post(browser, 'login', { username, password, next: '/admin/' });
}

function post(browser: Browser, path: string, fields: Parameters<Browser['submit']>[2]): Promise<void> {
  return browser.submit(`/admin/${path}/`, `/admin/${path}/`, fields);
}

async function addMember(browser: Browser, n: number): Promise<void> {
  const username = `${M}${n}`;
  await post(browser, 'auth/user/add', { username, password1: PRODUCTION_PASSWORD, password2: PRODUCTION_PASSWORD });
  await post(browser, `auth/user/${n + 1}/change`, {
    ...{ username, first_name: `Ada${M}`, last_name: `Mc${M}${n}`, email: `${username}@corp.test` },
    ...{ is_active: 'on', groups: 1, date_joined_0: '2024-05-01', date_joined_1: '12:00' },
  });
  const partner = { name: `Jon ${M}`, salary: Number(MARKERS.salary), phone: Number(MARKERS.phone) };
  await post(browser, 'club/member/add', {
    ...{ user: n + 1, plan: 1 + (n % 2), status: ['active', 'paused', 'left'][n % 3]!, phone: `+${MARKERS.phone}` },
    ...{ born: MARKERS.birthday, salary: MARKERS.salary, tax_number: MARKERS.taxNumber, latitude: MARKERS.latitude },
    diagnosis: n % 2 === 0 ? `${M}itis` : `${M}osis`,
    notes: `Call ${M} on ${MARKERS.phone}`,
    profile: JSON.stringify({ married: MARKERS.weddingDay, partner, newsletter: true }),
    preferences: JSON.stringify({ theme: 'dark', page_size: 25, signature: `Yours, ${M}`, born: MARKERS.birthday }),
  });
}
