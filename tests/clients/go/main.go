// Command clients runs one Go Kafka client in one test role: producer, consumer, fault-test
// workload, consumer or share group member, scripted producer, authentication check, rack-aware
// consumer, transactional copy, or transactional workload.
//
//	clients franz-go JOB RESULT
//	clients sarama JOB RESULT
//	clients load SPEC
//	clients member franz-go|sarama BOOTSTRAP GROUP TOPIC
//	clients share franz-go BOOTSTRAP GROUP TOPIC
//	clients sender franz-go|sarama BOOTSTRAP
//	clients authentication franz-go|sarama|sarama-sasl-v0
//	clients reader BOOTSTRAP TOPIC RACK
//	clients transfer franz-go copy BOOTSTRAP ID FROM TO
//	clients transfer franz-go read BOOTSTRAP TOPIC
//	clients transact franz-go write|copy|read|drain ...
package main

import (
	"fmt"
	"os"
	"runtime/debug"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: clients franz-go|sarama JOB RESULT, clients load SPEC, clients member CLIENT BOOTSTRAP GROUP TOPIC, clients share CLIENT BOOTSTRAP GROUP TOPIC, clients sender CLIENT BOOTSTRAP, clients authentication CLIENT, clients reader BOOTSTRAP TOPIC RACK, clients transfer franz-go copy|read ..., or clients transact franz-go write|copy|read|drain ...")
		os.Exit(2)
	}
	switch os.Args[1] {
	case "franz-go":
		t := loadTask(os.Args[2])
		writeResults(os.Args[3], "franz-go", moduleVersion("github.com/twmb/franz-go"), runFranz(t))
	case "sarama":
		t := loadTask(os.Args[2])
		writeResults(os.Args[3], "sarama", moduleVersion("github.com/IBM/sarama"), runSarama(t))
	case "load":
		runLoad(os.Args[2])
	case "member":
		runMember(os.Args[2], os.Args[3], os.Args[4], os.Args[5])
	case "share":
		runShare(os.Args[3], os.Args[4], os.Args[5])
	case "sender":
		runSender(os.Args[2], os.Args[3])
	case "authentication":
		runAuthentication(os.Args[2])
	case "reader":
		runReader(os.Args[2], os.Args[3], os.Args[4])
	case "transfer":
		runTransfer(os.Args[3:])
	case "transact":
		runTransact(os.Args[3:])
	default:
		fmt.Fprintln(os.Stderr, "unknown client", os.Args[1])
		os.Exit(2)
	}
}

func moduleVersion(path string) string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "?"
	}
	for _, module := range info.Deps {
		if module.Path == path {
			return module.Version
		}
	}
	return "?"
}
