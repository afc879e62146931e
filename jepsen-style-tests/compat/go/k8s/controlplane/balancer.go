package main

import "holdfast/compat/k8s/harness"

// startBalancer passes each connection to one of the API servers that run, and returns its own URL.
func startBalancer(servers []*APIServer) string {
	first := 0
	inTurn := func() (urls []string) {
		for i := range servers {
			if server := servers[(first+i)%len(servers)]; !server.IsRestarting() {
				urls = append(urls, server.Config.Host)
			}
		}
		first++
		return urls
	}
	return "https://" + harness.NewProxy(inTurn, harness.OpenGate).Address
}
