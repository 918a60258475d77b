# The task tracker on Active Record. tracker.ts describes its commands.
require 'json'
require 'logger'
require 'active_record'

ActiveRecord::Base.establish_connection(ENV.fetch('DATABASE_URL'))
ActiveRecord::Base.table_name_prefix = 'rails_'
ActiveRecord::Migration.verbose = false

class Plan < ActiveRecord::Base; end

class Tenant < ActiveRecord::Base
  belongs_to :plan
  has_many :projects, dependent: :destroy
  has_many :members, dependent: :destroy
  has_many :labels, dependent: :delete_all
  has_many :tasks
end

class Member < ActiveRecord::Base
  belongs_to :tenant
  has_many :tasks, foreign_key: :assignee_id, dependent: :nullify
  validates :email, uniqueness: { scope: :tenant_id }
end

class Project < ActiveRecord::Base
  belongs_to :tenant
  has_many :tasks, dependent: :destroy
end

class Label < ActiveRecord::Base
  belongs_to :tenant
end

class Task < ActiveRecord::Base
  belongs_to :tenant
  belongs_to :project, touch: true
  belongs_to :assignee, class_name: 'Member'
  has_many :taggings, dependent: :delete_all
  has_many :labels, through: :taggings
end

class Tagging < ActiveRecord::Base
  belongs_to :tenant
  belongs_to :task
  belongs_to :label
  before_validation { self.tenant_id ||= task.tenant_id }
end

def migrate(version, directions = %i[up], in_transaction: true, &change)
  migration = Class.new(ActiveRecord::Migration[6.1]) do
    disable_ddl_transaction! unless in_transaction
    define_method(:change, &change)
  end.new("Migration#{version}", version)
  directions.each { |way| ActiveRecord::Migrator.new(way, [migration], ActiveRecord::SchemaMigration, version).run }
  nil
end

def create_tables
  migrate(1) do
    create_table(:plans) { |t| t.string :name, null: false, index: { unique: true } }
    create_table :tenants do |t|
      t.string :name, null: false
      t.references :plan, null: false, foreign_key: true
    end
    create_table :members do |t|
      t.references :tenant, null: false, foreign_key: true
      t.string :email, null: false
      t.string :name
      t.index %i[tenant_id email], unique: true
    end
    create_table :projects do |t|
      t.references :tenant, null: false, foreign_key: true
      t.string :name, null: false
      t.decimal :budget, precision: 10, scale: 2, default: 0
      t.datetime :updated_at, precision: 6, null: false
    end
    create_table :labels do |t|
      t.references :tenant, null: false, foreign_key: true
      t.string :name, null: false
    end
    create_table :tasks do |t|
      t.references :tenant, :project, null: false, foreign_key: true
      t.references :assignee, foreign_key: { to_table: :members }
      t.string :title, null: false
      t.string :state, null: false, default: 'open'
      t.integer :points, :lock_version, null: false, default: 1
      t.date :due_on
      t.jsonb :details, null: false, default: {}
    end
    create_table(:taggings) { |t| t.references :tenant, :task, :label, null: false, foreign_key: true }
  end
end

def tenant(id) = Tenant.find(id)

def tree(projects)
  projects.map { |project| project.tasks.map { |task| [task.title, task.labels.map(&:name).sort] }.sort }
end

OPERATIONS = {
  'find by ID' => -> { Task.find(17).title },
  'find within a tenant' => -> { tenant(2).tasks.find(17).title },
  'find several IDs' => -> { Task.find([90, 1, 40]).map(&:title) },
  'find_by' => -> { Member.find_by(email: 'm7@example.com').name },
  'first and last' => -> { [tenant(3).tasks.first.title, Task.last.title] },
  'where with or' => -> { tenant(3).tasks.merge(Task.where(points: 6..).or(Task.where(state: 'done'))).ids.sort },
  'where with JSON' => -> { tenant(4).tasks.where('details @> ?', { size: 'large' }.to_json).order(:id).pluck(:title) },
  'exists?' => -> { [tenant(5).tasks.exists?(state: 'done'), Member.exists?(name: 'none')] },
  'belongs_to' => -> { tenant(2).tasks.find(14).project.tenant.plan.name },
  'has_many' => -> { tenant(2).projects.find(5).tasks.order(:id).map(&:title) },
  'has_many through' => -> { tenant(2).tasks.find(18).labels.order(:name).map(&:name) },
  'preload' => -> { tree(tenant(4).projects.preload(tasks: :labels).order(:id)) },
  'eager_load' => -> { tree(tenant(4).projects.eager_load(tasks: :labels).order(:id)) },
  'eager_load with a limit' => -> { tenant(5).projects.eager_load(:tasks).order(:name).limit(2).map { _1.tasks.size } },
  'includes for all tenants' => lambda {
    Tenant.includes(:plan, :members).order(:name).map { [_1.plan.name, _1.members.size] }
  },
  'joins' => lambda {
    tenant(5).projects.joins(:tasks).merge(Task.where(state: 'done')).distinct.order(:name).pluck(:name)
  },
  'where.missing' => -> { tenant(5).tasks.where.missing(:assignee).order(:id).pluck(:title) },
  'where with a subquery' => -> { tenant(6).tasks.where(project: tenant(6).projects.where(budget: 165..)).count },
  'limit and offset' => -> { tenant(7).tasks.order(:due_on, :id).limit(5).offset(5).map(&:title) },
  'limit and offset over all tenants' => -> { Task.order(points: :desc, id: :asc).limit(5).offset(10).map(&:title) },
  'find_each' => -> { tenant(7).tasks.find_each(batch_size: 5).map(&:title) },
  'find_each over all tenants' => -> { Task.find_each(batch_size: 40).map(&:title) },
  'count' => -> { [tenant(1).tasks.count, tenant(1).projects.first.tasks.size] },
  'count all tenants' => -> { [Tenant.count, Task.count] },
  'count distinct' => -> { Task.distinct.count(:state) },
  'count with a limit' => -> { Task.where(state: 'open').limit(10).count },
  'sum, average and maximum' => -> { [Project.sum(:budget), Task.average(:points), Task.maximum(:due_on)] },
  'group and count' => -> { tenant(2).tasks.group(:state).count.sort },
  'group over a join' => -> { tenant(2).projects.left_joins(:tasks).group(:name).sum(:points).sort },
  'group all tenants' => -> { Tenant.joins(:tasks).group(:name).having('sum(points) > 46').count.sort },
  'group by month' => -> { Task.group("to_char(due_on, 'YYYY-MM')").sum(:points).sort },

  'create a tenant' => -> { Tenant.create!(name: 'new', plan: Plan.find_by!(name: 'free')).name },
  'sign up in a transaction' => lambda {
    Tenant.transaction do
      created = Tenant.create!(name: 'signed up', plan_id: 1)
      owner = created.members.create!(email: 'owner@example.com', name: 'owner')
      created.projects.create!(name: 'welcome').tasks.create!(tenant: created, title: 'start', assignee: owner)
      created.tasks.pluck(:title)
    end
  },
  'create' => -> { tenant(1).tasks.create!(project_id: 1, title: 'created').title },
  'create a plan' => -> { Plan.create!(name: 'team').name },
  'save by ID' => -> { tenant(2).projects.find(4).tap { _1.update!(budget: 45) }.reload.budget },
  'save with optimistic locking' => -> { tenant(3).tasks.find(26).tap { _1.update!(points: 9) }.lock_version },
  'increment!' => -> { tenant(3).tasks.find(27).increment!(:points).points },
  'change the plan' => -> { tenant(4).update!(plan: Plan.find_by!(name: 'pro')) },
  'with_lock' => -> { tenant(5).tasks.find(50).then { |task| task.with_lock { task.update!(state: 'locked') } } },
  'find_or_create_by' => -> { Array.new(2) { tenant(5).members.find_or_create_by!(email: 'new@example.com').email } },
  'fail a validation' => -> { tenant(6).members.create(email: 'm16@example.com').errors.attribute_names },
  'roll back to a savepoint' => lambda {
    Label.transaction do
      Label.transaction(requires_new: true) do
        tenant(6).labels.create!(name: 'undone')
        raise ActiveRecord::Rollback
      end
      tenant(6).labels.count
    end
  },
  'assign a collection' => -> { tenant(6).tasks.find(63).update!(label_ids: [12]) },
  'insert_all' => -> { Task.insert_all(Array.new(5) { { tenant_id: 7, project_id: 19, title: "bulk #{_1}" } }).length },
  'insert_all for several tenants' => lambda {
    Label.insert_all!(Array.new(12) { { tenant_id: _1 % 8 + 1, name: "bulk #{_1}" } }, returning: %w[name]).rows
  },
  'upsert_all' => lambda {
    rows = [1, 2, 3].map { { tenant_id: _1, email: 'm1@example.com', name: 'upserted' } }
    Member.upsert_all(rows, unique_by: %i[tenant_id email]).length
  },
  'upsert_all by ID' => lambda {
    Label.upsert_all(Label.where(id: [1, 6, 9]).map { _1.attributes.merge('name' => "renamed #{_1.id}") }).length
  },
  'update_all' => -> { tenant(1).tasks.where(state: 'open').update_all('points = points * 2') },
  'update_all over a join' => lambda {
    tenant(2).tasks.joins(:project).merge(Project.where(id: 6)).update_all(state: 'held')
  },
  'update_all in all tenants' => -> { Task.where(due_on: ...Date.new(2020, 1, 20)).update_all(state: 'late') },
  'update_all in batches' => -> { Task.where(state: 'done').in_batches(of: 10).update_all(points: 0) },
  'destroy by ID' => -> { tenant(3).tasks.find(30).destroy!.destroyed? },
  'destroy with dependents' => -> { tenant(4).projects.find(11).destroy!.destroyed? },
  'destroy with nullify' => -> { tenant(5).members.find(14).destroy!.destroyed? },
  'delete_all in all tenants' => -> { Tagging.where(task: Task.where(state: 'done')).delete_all },
  'destroy a tenant' => -> { tenant(8).destroy!.destroyed? },

  'migration: add a NOT NULL column' => lambda {
    migrate(2) { add_column :tasks, :priority, :integer, null: false, default: 3 }
  },
  'migration: add timestamps' => -> { migrate(3) { add_timestamps :members, default: -> { 'CURRENT_TIMESTAMP' } } },
  'migration: backfill a column' => lambda {
    migrate(4) do
      add_column :projects, :code, :string
      Project.update_all('code = name')
      change_column_null :projects, :code, false
    end
  },
  'migration: set NOT NULL with a default' => lambda {
    migrate(5) { change_column_null :tasks, :due_on, false, '2021-01-01' }
  },
  'migration: create a table' => lambda {
    migrate(6) { create_table(:comments) { |t| t.references :tenant, :task, null: false, foreign_key: true } }
  },
  'migration: add a foreign key' => lambda {
    migrate(7) { add_reference :projects, :owner, foreign_key: { to_table: Member.table_name } }
  },
  'migration: add an index' => lambda {
    migrate(8, in_transaction: false) { add_index :tasks, %i[tenant_id state], algorithm: :concurrently }
  },
  'migration: rename and widen a column' => lambda {
    migrate(9) do
      rename_column :labels, :name, :text
      change_column :labels, :text, :text
    end
  },
  'migration: roll back' => -> { migrate(10, %i[up down]) { add_column :tenants, :trial, :boolean, default: false } }
}.freeze

def outcome(work)
  { value: work.call }
rescue StandardError => e
  { error: "#{e.class}: #{e.message}" }
end

if ARGV.first == 'create'
  create_tables
else
  puts JSON.generate(OPERATIONS.transform_values { outcome(_1) })
end
