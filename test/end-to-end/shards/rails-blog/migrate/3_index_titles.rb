class IndexTitles < ActiveRecord::Migration[6.1]
  disable_ddl_transaction!

  def change
    add_index :posts, %i[tenant_id title], unique: true, algorithm: :concurrently
  end
end
