/** Runs the lifecycle tests of a followed branch (lifecycle.ts) with the logical method. */
import { testLifecycle } from './lifecycle.ts';

testLifecycle('logical');
