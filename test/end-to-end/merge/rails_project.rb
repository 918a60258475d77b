# Runs Active Record migrations up to the version in the argument, and prints the statements that change the database.
require 'logger'
require 'active_record'

ActiveRecord::Base.establish_connection(ENV.fetch('DATABASE_URL'))
ActiveRecord::Migration.verbose = false

class CreateOrders < ActiveRecord::Migration[6.1]
  def change = create_table(:orders) { |t| t.integer :net, :quantity; t.string :state; t.datetime :placed_at }
end

class AddGross < ActiveRecord::Migration[6.1]
  def change
    add_column :orders, :gross, :integer
    execute 'UPDATE orders SET gross = net + 20'
    change_column_null :orders, :gross, false
  end
end

class AddCoupons < ActiveRecord::Migration[6.1]
  def change
    create_table(:coupons) { |t| t.references :order, foreign_key: true; t.string :code, null: false }
    change_column :orders, :quantity, :bigint
    change_column_default :orders, :state, 'new'
    rename_column :orders, :placed_at, :ordered_at
  end
end

class IndexStates < ActiveRecord::Migration[6.1]
  disable_ddl_transaction!
  def change = add_index(:orders, :state, algorithm: :concurrently)
end

ActiveSupport::Notifications.subscribe('sql.active_record') do |*, event|
  sql = event[:sql].sub(/ RETURNING .*/, '').sub('$1') { "'#{event[:binds][0].value}'" }
  puts "#{sql};" if sql.match?(/\A(ALTER|CREATE|UPDATE orders|INSERT INTO "schema_migrations")/)
end
migrations = [CreateOrders, AddGross, AddCoupons, IndexStates].map.with_index(1) { |each, at| each.new(each.name, at) }
ActiveRecord::Migrator.new(:up, migrations, ActiveRecord::SchemaMigration, Integer(ARGV.fetch(0))).migrate
