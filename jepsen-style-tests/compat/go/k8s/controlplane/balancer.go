package main

import (
	"context"
	"io"
	"net"
	"strings"
)

// startBalancer passes each connection to one of the API servers that run, and returns its own URL.
func startBalancer(ctx context.Context, servers []*APIServer) (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	go func() {
		for first := 0; ; first++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go relay(client, servers, first)
		}
	}()
	return "https://" + listener.Addr().String(), nil
}

func relay(client net.Conn, servers []*APIServer, first int) {
	defer client.Close()
	for i := range servers {
		chosen := servers[(first+i)%len(servers)]
		if chosen.IsRestarting() {
			continue
		}
		server, err := net.Dial("tcp", strings.TrimPrefix(chosen.Config.Host, "https://"))
		if err != nil {
			continue
		}
		go func() {
			io.Copy(server, client)
			server.Close()
		}()
		io.Copy(client, server)
		return
	}
}
