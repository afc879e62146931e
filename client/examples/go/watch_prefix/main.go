// Keeps a local copy of a prefix: reads it once, then applies every later change.
//
//	go run ./watch_prefix 127.0.0.1:23790
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: watch_prefix ENDPOINT,...")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","),
		// Without an agent, only pings make the client leave a frozen member.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx, client); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, client *clientv3.Client) error {
	if _, err := client.Put(ctx, "config/color", "red"); err != nil {
		return err
	}

	state, err := client.Get(ctx, "config/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	config := map[string]string{}
	for _, kv := range state.Kvs {
		config[string(kv.Key)] = string(kv.Value)
	}

	// Changes by another program. The watch starts at the revision after the read, so it misses none.
	if _, err := client.Put(ctx, "config/size", "large"); err != nil {
		return err
	}
	if _, err := client.Delete(ctx, "config/color"); err != nil {
		return err
	}

	start := clientv3.WithRev(state.Header.Revision + 1)
	for response := range client.Watch(clientv3.WithRequireLeader(ctx), "config/", clientv3.WithPrefix(), start) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypePut {
				config[string(event.Kv.Key)] = string(event.Kv.Value)
			} else {
				delete(config, string(event.Kv.Key))
			}
		}
		// A service would go on for ever, and after an error begin again with the read.
		if _, hasColor := config["config/color"]; !hasColor && config["config/size"] == "large" {
			fmt.Println("local copy:", config)
			return nil
		}
	}
	return fmt.Errorf("watch ended before both changes arrived: %v", config)
}
