import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(1000, 'all steps', slow(noChromium));
