/** Launches Chromium for the tests of the web console, and has the checks that every console page must pass. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import axe from 'axe-core';
import { type Browser, chromium, type Locator, type Page } from 'playwright-core';

/** Flags that keep Chromium from connecting to anything but the platform. */
const BROWSER_ARGS = ['--disable-background-networking', '--disable-component-update', '--disable-sync'];
/** Flags that keep Chromium from emulating a graphics card, which costs more CPU time than drawing without one. */
const WITHOUT_GPU = ['--disable-gpu', '--disable-software-rasterizer'];
const WIDE = { width: 1280, height: 800 };
const NARROW = { width: 390, height: 800 };
const SCREENSHOT_DIRECTORY = process.env['STRATA_TEST_SCREENSHOTS'];

export function launchBrowser(): Promise<Browser> {
  return chromium.launch({
    executablePath: '/usr/bin/chromium-headless-shell',
    args: [...BROWSER_ARGS, ...WITHOUT_GPU],
  });
}

/** Opens a browser page whose uncaught errors are appended to `problems`. */
export async function openPage(browser: Browser, problems: string[]): Promise<Page> {
  const context = await browser.newContext({ viewport: WIDE });
  const page = await context.newPage();
  page.setDefaultTimeout(60_000);
  page.on('pageerror', (error) => problems.push(error.message));
  return page;
}

/** Follows a link of the sidebar. */
export function visitPage(page: Page, name: string): Promise<void> {
  return page.getByRole('navigation').getByRole('link', { name, exact: true }).click();
}

export function branchSelector(page: Page): Locator {
  return page.getByRole('banner').getByRole('combobox', { name: 'Branch' });
}

/** Replaces the text of the SQL editor. */
export async function typeSql(page: Page, sql: string): Promise<void> {
  // Select with the keyboard, because the editor may not yet have noticed the selection that fill() makes.
  await page.getByRole('textbox', { name: 'SQL' }).press('ControlOrMeta+a');
  await page.keyboard.insertText(sql);
}

export async function runInEditor(page: Page, sql: string): Promise<void> {
  await typeSql(page, sql);
  await page.getByRole('button', { name: /^Run/ }).click();
  await page.getByRole('button', { name: /^Run/ }).waitFor();
}

/** Checks accessibility in the light and the dark scheme, and that the page fits a narrow window. */
export async function assertReadable(page: Page, name: string): Promise<void> {
  await page.getByRole('heading', { level: 1 }).waitFor();
  if (await page.evaluate('globalThis.axe === undefined')) {
    // Inject axe through DevTools, because the page does not allow adding a script.
    const session = await page.context().newCDPSession(page);
    await session.send('Runtime.evaluate', { expression: axe.source });
  }
  for (const colorScheme of ['light', 'dark'] as const) {
    await page.emulateMedia({ colorScheme });
    await saveScreenshot(page, `${name} ${colorScheme}`);
    const options: axe.RunOptions = {
      resultTypes: ['violations'],
      ...(colorScheme === 'dark' && { runOnly: ['color-contrast'] }),
    };
    const violations = await page.evaluate(
      async (asked) => (await (globalThis as unknown as { axe: typeof axe }).axe.run(asked)).violations,
      options,
    );
    const serious = violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
    assert.deepEqual(
      serious.map(({ id, nodes }) => `${name}, ${colorScheme}: ${id} ${nodes[0]!.html}`),
      [],
    );
  }
  await page.setViewportSize(NARROW);
  await saveScreenshot(page, `${name} narrow dark`);
  await page.emulateMedia({ colorScheme: 'light' });
  await saveScreenshot(page, `${name} narrow light`);
  const overhangPx = await page.evaluate<number>(
    `Math.max(document.documentElement.scrollWidth, document.querySelector('main').scrollWidth) - innerWidth`,
  );
  assert(overhangPx <= 0, `${name} is ${overhangPx} px too wide`);
  await page.setViewportSize(WIDE);
}

/** Saves a screenshot. Only the `main` element scrolls, so the window is enlarged to show all of it. */
export async function saveScreenshot(page: Page, name: string): Promise<void> {
  if (SCREENSHOT_DIRECTORY === undefined) return;
  const size = page.viewportSize()!;
  const hiddenPx = await page.evaluate<number>(
    `document.querySelector('main').scrollHeight - document.querySelector('main').clientHeight`,
  );
  await page.setViewportSize({ ...size, height: size.height + hiddenPx });
  await page.screenshot({ path: join(SCREENSHOT_DIRECTORY, `${name.toLowerCase().replaceAll(' ', '-')}.png`) });
  await page.setViewportSize(size);
}
