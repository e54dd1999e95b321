// Increments a counter through Sentinel with go-redis. See ../run for the protocol.
package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	redis "gopkg.in/redis.v5"
)

func main() {
	db, _ := strconv.Atoi(os.Args[2])
	// This version has no reads from replicas.
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "mymaster",
		SentinelAddrs: strings.Split(os.Args[1], ","),
		Password:      "secret",
		DB:            db,
	})
	for range time.Tick(10 * time.Millisecond) {
		count, err := client.Incr("counter").Result()
		if err == nil {
			fmt.Println("wrote", count)
			count, err = client.Get("counter").Int64()
		}
		if err == nil {
			fmt.Println("read", count)
		} else {
			fmt.Println("error", err)
		}
	}
}
