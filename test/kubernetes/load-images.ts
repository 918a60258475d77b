/** Builds the images of the tests, and imports them on the nodes of the running cluster. */
import { cluster } from './commands.ts';
import { buildImages, deriveImage } from './image.ts';

const { strata, objectStore } = await buildImages();
const next = await deriveImage(strata, 'localhost/strata:next');
await cluster('load', strata.archive, next.archive, objectStore.archive);
