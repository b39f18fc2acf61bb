package main

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"time"
)

// directPrefix distinguishes a direct message from a broadcast. The next byte is the number of its
// command.
const directPrefix = "direct message "

// arrivals has the times at which the direct messages of the latest command arrived. The library
// has no receipts.
type arrivals struct {
	lock    sync.Mutex
	command byte
	began   time.Time
	timesMs []*float64
}

// begin starts a command, and marks its payloads.
func (a *arrivals) begin(payloads [][]byte) {
	a.lock.Lock()
	defer a.lock.Unlock()
	a.command++
	for _, payload := range payloads {
		copy(payload, append([]byte(directPrefix), a.command))
	}
	a.began = time.Now()
	a.timesMs = nil
}

// record returns whether a message is a direct one. It stores the time, unless an earlier command
// sent the message.
func (a *arrivals) record(message []byte) bool {
	rest, isDirect := bytes.CutPrefix(message, []byte(directPrefix))
	if !isDirect {
		return false
	}
	a.lock.Lock()
	defer a.lock.Unlock()
	if bytes.HasPrefix(rest, []byte{a.command}) {
		a.timesMs = append(a.timesMs, since(a.began))
	}
	return true
}

// times returns the times so far. The caller must not change them.
func (a *arrivals) times() []*float64 {
	a.lock.Lock()
	defer a.lock.Unlock()
	return a.timesMs
}

// call sends reliable messages, all at the same time, and waits for their arrival.
func (f *fleet) call(command fleetCommand, deadline time.Time) (fleetAnswer, error) {
	if command.Kind != "message" {
		return fleetAnswer{}, fmt.Errorf("call: the library has no calls of the kind %q", command.Kind)
	}
	if command.Bytes <= len(directPrefix) {
		return fleetAnswer{}, errors.New("call: the payload is too short")
	}
	for _, number := range append([]int{command.From}, command.To...) {
		if number < 0 || number >= len(f.slots) || f.slots[number].node == nil {
			return fleetAnswer{}, fmt.Errorf("call: node %d does not run", number)
		}
	}

	calls := make([]int, len(command.To))
	payloads := make([][]byte, len(command.To))
	for call := range calls {
		calls[call] = call
		payloads[call] = f.nextPayload(command.Bytes)
	}

	f.arrivals.begin(payloads)
	failed := atOnce(calls, len(calls), func(call int) error {
		receiver := f.slots[command.To[call]].node.LocalNode()
		return f.slots[command.From].node.SendReliable(receiver, payloads[call])
	})
	for len(f.arrivals.times()) < len(command.To)-failed && time.Now().Before(deadline) {
		time.Sleep(fleetLookEvery)
	}

	// The entries of missing messages stay nil.
	timesMs := make([]*float64, len(command.To))
	copy(timesMs, f.arrivals.times())
	return fleetAnswer{CallsMs: timesMs}, nil
}
