# Runs Debian's Redmine as an instance in a temporary directory. The argument is `seed` or `serve`.
require 'fileutils'
require 'tmpdir'

ROOT = '/usr/share/redmine'
instance = Dir.mktmpdir('strata-redmine-')
at_exit { FileUtils.rm_rf(instance) }
%w[config log tmp files public].each { |name| Dir.mkdir("#{instance}/#{name}") }
File.write("#{instance}/config/database.yml", "production: {adapter: postgresql}\n")
File.write("#{instance}/config/secret_key.txt", Random.bytes(32).unpack1('H*'))
File.write("#{instance}/Gemfile", "eval_gemfile '#{ROOT}/Gemfile'\ngem 'pg'\ngem 'webrick'\n")
# Debian looks for an instance below its own directory.
ENV.update('REDMINE_INSTANCE' => "../../../..#{instance}", 'BUNDLE_GEMFILE' => "#{instance}/Gemfile")
Dir.chdir(ROOT)
require "#{ROOT}/config/environment"

if ARGV == ['seed']
  ActiveRecord::Migration.verbose = false
  ActiveRecord::Base.connection.migration_context.migrate
  ActiveRecord::Base.descendants.each(&:reset_column_information)
  Redmine::DefaultData::Loader.load('en')
else
  Rails.logger.extend(ActiveSupport::Logger.broadcast(Logger.new($stderr, level: :fatal)))
  options = { Host: '127.0.0.1', Port: 0, AccessLog: [], Logger: Logger.new(nil) }
  Rack::Handler::WEBrick.run(Rails.application, **options) do |server|
    trap('TERM') { server.shutdown }
    puts server.config[:Port]
    $stdout.flush
  end
end
