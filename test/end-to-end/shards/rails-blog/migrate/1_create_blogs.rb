class CreateBlogs < ActiveRecord::Migration[6.1]
  def change
    create_table(:themes) { |t| t.string :name, index: { unique: true } }
    create_table(:blogs) { |t| t.references :theme, foreign_key: true }
    create_table :posts, primary_key: %i[tenant_id id] do |t|
      t.references :tenant, null: false, index: false, foreign_key: { to_table: :blogs }
      t.bigserial :id, null: false
      t.string :title
      t.integer :lock_version, default: 0
      t.timestamps
    end
  end
end
