<?php
// Increments a counter through Sentinel with phpredis, which leaves discovery to the application. See `run` for the protocol.

// Returns connections to the primary, and to a replica if there is one.
function discover(array $addresses, int $db): array
{
    $connect = function ($host, $port) use ($db) {
        $redis = new Redis();
        $redis->connect($host, (int) $port);
        $redis->auth("secret");
        $redis->select($db);
        return $redis;
    };
    foreach ($addresses as $address) {
        [$host, $port] = explode(":", $address);
        try {
            $sentinel = new RedisSentinel($host, (int) $port);
            if ($primary = $sentinel->getMasterAddrByName("mymaster")) {
                $replica = $sentinel->slaves("mymaster")[0] ?? $sentinel->master("mymaster");
                if ($replica) {
                    return [$connect(...$primary), $connect($replica["ip"], $replica["port"])];
                }
            }
        } catch (RedisException $error) {
            continue;
        }
    }
    throw new RedisException("no sentinel knows the primary");
}

$primary = null;
while (true) {
    try {
        if (!$primary) {
            [$primary, $replica] = discover(explode(",", $argv[1]), (int) $argv[2]);
        }
        echo "wrote " . ($primary->incr("counter") ?: throw new RedisException("no reply")) . "\n";
        echo "read " . (int) $replica->get("counter") . "\n";
    } catch (RedisException $error) {
        echo "error {$error->getMessage()}\n";
        $primary = null;
    }
    usleep(10000);
}
