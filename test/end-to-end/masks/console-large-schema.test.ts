import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(1000);
