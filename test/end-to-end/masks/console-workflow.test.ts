import { describeWorkflow } from './console-workflow.ts';

describeWorkflow(20, { checksEveryPage: true });
