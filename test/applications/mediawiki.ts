/** MediaWiki, a wiki in PHP. It joins pages by title, and stores addresses and serialized PHP in text columns. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { type Application, DEVELOPMENT_PASSWORD, MARKERS, PRODUCTION_PASSWORD } from './application.ts';
import { Browser } from './browser.ts';

const { text: M } = MARKERS;
const PEOPLE = ['Ada', 'Bruno', 'Chen', 'Dana', 'Emil', 'Fatima', 'Goran', 'Hana'].map((name) => `${name} ${M}`);
const ARTICLE = 'SELECT page_title FROM page WHERE page_namespace = 0 AND page_is_redirect = 0 AND page_id > 1';
const MEMBER = 'SELECT user_name FROM "user" WHERE user_id > 2 ORDER BY user_id';

export const MEDIAWIKI: Application = {
  name: 'MediaWiki',
  command: [process.execPath, join(import.meta.dirname, 'mediawiki-instance.ts')],
  edits: [
    // An address such as `tt:12` is the key of a row in the table `text`.
    { table: 'content', column: 'content_address', rule: 'keep' },
  ],
  accountQuery: `SELECT user_name FROM "user" JOIN user_groups ON ug_user = user_id ORDER BY user_id LIMIT 1`,
  logIn,

  async fill(browser) {
    await logIn(browser, 'Admin', 'first-password');
    const passwords = { password: PRODUCTION_PASSWORD, retype: PRODUCTION_PASSWORD };
    for (const username of PEOPLE) {
      const person = { username, realname: `${username} Mc${M}`, email: `${username.replace(' ', '.')}@corp.test` };
      await act(browser, 'createaccount', { ...person, ...passwords, createreturnurl: browser.origin });
    }
    await act(browser, 'edit', { title: 'Template:Person', text: `'''{{{1}}}''' of the family ${M}` });
    await act(browser, 'edit', { title: `Category:Family ${M}`, text: `Relatives of ${M}` });
    for (const [at, name] of PEOPLE.entries()) await work(new Browser(browser.origin), name, at);
    await act(browser, 'userrights', { user: PEOPLE[1]!, add: 'sysop', reason: `${M} asked` });
    await act(browser, 'block', { user: PEOPLE[7]!, expiry: '1 year', reason: `Insulted ${M}` });
    await act(browser, 'move', { from: `Life of ${PEOPLE[5]}`, to: `Times of ${M}`, reason: `Wish of ${M}` });
    await act(browser, 'protect', { title: `Life of ${PEOPLE[4]}`, protections: 'edit=sysop', reason: `For ${M}` });
    await act(browser, 'delete', { title: `Life of ${PEOPLE[6]}`, reason: `${M} objected` });
    const request = 'MediaWiki\\Auth\\PasswordAuthenticationRequest';
    await act(browser, 'changeauthenticationdata', { changeauthrequest: request, ...passwords });
  },

  async pages(column) {
    const [article] = await column(`${ARTICLE} ORDER BY page_id`);
    const [category] = await column('SELECT page_title FROM page WHERE page_namespace = 14');
    const [person] = await column(MEMBER);
    const special = ['RecentChanges', 'Watchlist', 'Preferences', 'AllPages', 'ListUsers', 'Log', 'NewPages']
      .concat('BlockList', 'ProtectedPages', 'Categories', 'Statistics', 'ListRedirects', 'LinkSearch')
      .concat(`Contributions/${person}`, `UserRights/${person}`, `WhatLinksHere/${article}`);
    const titles = ['Main_Page', `Category:${category}`, `User:${person}`, `Talk:${article}`, article!];
    return [...titles, ...special.map((name) => `Special:${name}`)]
      .map(pathOf)
      .concat(['action=history', 'action=edit', 'action=info', 'diff=cur'].map((to) => `${pathOf(article!)}&${to}`))
      .concat(`${pathOf('Special:Search')}&search=wiki&fulltext=1`);
  },

  async write(browser, column) {
    const [login] = await column(MEMBER);
    const [title] = await column(`${ARTICLE} ORDER BY page_id`);
    const member = new Browser(browser.origin);
    await logIn(member, login!, DEVELOPMENT_PASSWORD);
    await act(member, 'edit', { title: 'New', text: 'Written on the branch' });
    await act(member, 'edit', { title: title!, appendtext: '\n\nNoted on the branch', nocreate: '1' });
    assert.match(await member.page(pathOf('New')), /Written on the branch/);
    assert.match(await member.page(pathOf(title!)), /Noted on the branch/);
  },
};

function pathOf(title: string): string {
  return `/index.php?title=${encodeURIComponent(title.replaceAll(' ', '_'))}`;
}

function logIn(browser: Browser, wpName: string, wpPassword: string): Promise<void> {
  const path = pathOf('Special:UserLogin');
  return browser.submit(path, path, { wpName, wpPassword, authAction: 'login' });
}

/** Calls the action API as the browser's user. */
async function act(browser: Browser, action: string, fields: Record<string, string>): Promise<void> {
  const type = ['createaccount', 'userrights'].includes(action) ? action : 'csrf';
  const tokens = await browser.page(`/api.php?action=query&meta=tokens&type=${type}&format=json`);
  const token = `${/token":"(\w+)/.exec(tokens)?.[1]}+\\`;
  const prefix = { createaccount: 'create', changeauthenticationdata: 'changeauth' }[action] ?? '';
  const body = new URLSearchParams({ action, format: 'json', assert: 'user', [`${prefix}token`]: token, ...fields });
  const { text } = await browser.request('/api.php', body);
  assert(text.includes(`"${action}":`) && !/"error":|"FAIL"/.test(text), `${action} returned ${text.slice(0, 800)}`);
}

/** Does a day's work as the person with that index. */
async function work(browser: Browser, name: string, at: number): Promise<void> {
  await logIn(browser, name, PRODUCTION_PASSWORD);
  await act(browser, 'options', { change: `nickname=Dear ${M}|gender=female|rclimit=100` });
  const title = `Life of ${name}`;
  const text = `{{Person|${name}}} was born on ${MARKERS.birthday}, and knows [[Life of ${PEOPLE.at(at - 1)}]].
See https://${M}.test/${at}. {{DEFAULTSORT:${M}, ${at}}} [[Category:Family ${M}]]`;
  await act(browser, 'edit', { title, text, summary: `About ${M}`, watchlist: 'watch' });
  const appendtext = `\n== Work ==\n${M} earns ${MARKERS.salary}, and has the tax number ${MARKERS.taxNumber}.`;
  await act(browser, 'edit', { title, appendtext, summary: `Married on ${MARKERS.weddingDay}` });
  await act(browser, 'edit', { title: `Talk:${title}`, text: `Call me on +${MARKERS.phone}. ~~~~` });
  await act(browser, 'edit', { title: `User:${name}`, text: `I live at ${MARKERS.latitude}.` });
  await browser.page(pathOf(title));
}
