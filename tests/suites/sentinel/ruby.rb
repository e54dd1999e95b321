# Increments a counter through Sentinel with redis-rb. See `run` for the protocol.
require "redis"

$stdout.sync = true
sentinels = ARGV[0].split(",").map { |address| address.split(":") }.map { |host, port| { host: host, port: port.to_i } }
# With `role: :slave`, this client never falls back to the primary.
redis = Redis.new(url: "redis://:secret@mymaster/#{ARGV[1]}", sentinels: sentinels, role: :master)
loop do
  begin
    puts "wrote #{redis.incr("counter")}"
    puts "read #{redis.get("counter")}"
  # redis-rb does not wrap the ECONNRESET of a connection attempt to a server that is being killed.
  rescue Redis::BaseError, Errno::ECONNRESET => error
    puts "error #{error.inspect}"
  end
  sleep 0.01
end
