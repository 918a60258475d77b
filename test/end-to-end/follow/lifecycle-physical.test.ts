/** Runs the lifecycle tests of a followed branch (lifecycle.ts) with the physical method. */
import { testLifecycle } from './lifecycle.ts';

testLifecycle('physical');
