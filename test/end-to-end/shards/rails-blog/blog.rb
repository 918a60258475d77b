# A multi-tenant application on Active Record. `seed` runs before the database is sharded, and `use` afterwards.
# Both end at the first migration, and print the schema dump.
require 'logger'
require 'active_record'

ActiveRecord::Base.establish_connection(ENV.fetch('DATABASE_URL'))
ActiveRecord::Migration.verbose = false
ActiveRecord::SchemaDumper.ignore_tables = [/\A(?!(themes|blogs|posts|comments)\z)/]
MIGRATIONS = ActiveRecord::MigrationContext.new("#{__dir__}/migrate", ActiveRecord::SchemaMigration)

# Rails 6.1 finds the row of a record by its ID alone, so this adds the current tenant.
class TenantRecord < ActiveRecord::Base
  self.abstract_class = true
  cattr_accessor :tenant

  def self.inherited(model)
    super
    model.primary_key = :id
  end

  def self.unscoped(&block) = super(&nil).where(tenant_id: tenant).then { |all| block ? all.scoping(&block) : all }
  def self._update_record(values, keys) = super(values, keys.merge('tenant_id' => tenant))
  def self._delete_record(keys) = super(keys.merge('tenant_id' => tenant))
  default_scope { where(tenant_id: TenantRecord.tenant) }
end

class Theme < ActiveRecord::Base; end
class Comment < TenantRecord; end

class Blog < ActiveRecord::Base
  belongs_to :theme
  has_many :posts, foreign_key: :tenant_id
end

class Post < TenantRecord
  has_many :comments, dependent: :destroy
end

def check(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless expected === actual
end

def failure
  yield
rescue ActiveRecord::ActiveRecordError => e
  e
end

def each_tenant = (1..8).each { |id| yield TenantRecord.tenant = id }
def schema = ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, StringIO.new).string

def seed
  MIGRATIONS.migrate(1)
  theme = Theme.create!(name: 'light')
  each_tenant { |id| Blog.create!(id: id, theme: theme).posts.create!(title: 'old') }
end

def use
  MIGRATIONS.migrate
  check schema, /create_table "comments", primary_key: \["tenant_id", "id"\].*t.hstore "tags".*unique: true/m
  theme = Theme.create!(name: 'dark')
  each_tenant do |id|
    blog = Blog.find(id)
    post = Post.transaction do
      blog.update!(theme: theme)
      check failure { Post.transaction(requires_new: true) { Post.create!(title: 'old') } }, ActiveRecord::RecordNotUnique
      blog.posts.create!(title: 'new', tags: { 'by' => id })
    end
    post.comments.create!([{ body: { n: 1 } }, { body: { n: 2 } }])
    rows = %w[old new].map { |title| { tenant_id: id, title: title, created_at: Time.now, updated_at: Time.now } }
    check Post.upsert_all(rows, unique_by: %i[tenant_id title]).last['id'], post.id
    post.with_lock { post.update!(title: 'newer') }
    check Post.where(title: 'newer').pick(:lock_version, Arel.sql("tags || ''")), [1, { 'by' => id.to_s }]
    check Blog.joins(:theme, :posts).where(id: id).group('themes.name').count, { 'dark' => 2 }
    %i[preload eager_load].each do |load|
      check Post.send(load, :comments).order(:title).limit(5).map { |each| each.comments.size }, [2, 0]
    end
    post.destroy!
    check [Post.find_each.map(&:title), Comment.exists?], [['old'], false]
  end
  check failure { Blog.count }.message, /ST-S001/
  Blog.connection.execute('SET strata.scatter = on')
  check [Blog.count, Blog.last.id], [8, 8]
  MIGRATIONS.rollback(2)
end

send(ARGV.fetch(0))
puts schema
