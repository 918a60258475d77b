class CreateComments < ActiveRecord::Migration[6.1]
  def change
    enable_extension 'hstore'
    add_column :posts, :tags, :hstore, default: {}, null: false, comment: 'A type from after the split'
    create_table :comments, primary_key: %i[tenant_id id] do |t|
      t.bigint :tenant_id, null: false
      t.bigserial :id, null: false
      t.references :post
      t.jsonb :text
    end
    rename_column :comments, :text, :body
  end
end
