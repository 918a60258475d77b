/** Draws the output of `EXPLAIN (FORMAT JSON)` as a tree, with each node's share of the total cost. */
export interface PlanNode {
  readonly 'Node Type': string;
  readonly 'Relation Name'?: string;
  readonly 'Index Name'?: string;
  readonly 'Join Type'?: string;
  readonly 'Total Cost': number;
  readonly 'Plan Rows': number;
  readonly Filter?: string;
  readonly 'Index Cond'?: string;
  readonly 'Hash Cond'?: string;
  readonly Plans?: readonly PlanNode[];
}

export function Plan({
  node,
  totalCost = node['Total Cost'],
}: {
  readonly node: PlanNode;
  readonly totalCost?: number;
}) {
  const below = (node.Plans ?? []).reduce((sum, plan) => sum + plan['Total Cost'], 0);
  const share = totalCost === 0 ? 0 : Math.max(0, node['Total Cost'] - below) / totalCost;
  const condition = node['Index Cond'] ?? node['Hash Cond'] ?? node['Filter'];
  return (
    <ul class="plan">
      <li>
        <div>
          <span>
            <strong>
              {node['Join Type'] === undefined ? node['Node Type'] : `${node['Node Type']} (${node['Join Type']})`}
            </strong>{' '}
            {node['Relation Name']} {node['Index Name'] !== undefined && <>using {node['Index Name']} </>}
            <span class="quiet">
              {node['Plan Rows'].toLocaleString()} rows, {Math.round(share * 100)}% of total cost
            </span>
          </span>
          {condition !== undefined && <code>{condition}</code>}
          <meter value={share} aria-label="Share of total cost" />
        </div>
        {node.Plans?.map((plan, index) => (
          <Plan key={index} node={plan} totalCost={totalCost} />
        ))}
      </li>
    </ul>
  );
}
