//go:build unix

package main

import (
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"
)

// arrivalSignal is a delegate that signals each user message.
type arrivalSignal struct {
	messageCounter
	arrived chan struct{}
}

func (s *arrivalSignal) NotifyMsg([]byte) { s.arrived <- struct{}{} }

// runCalls prints the CPU time of one SendReliable with a key, in microseconds and for both ends,
// like bench/calls. The arguments are the size of a message and the number of timed messages.
func runCalls(args []string, out io.Writer) error {
	numbers, err := positiveNumbers(args)
	if err != nil {
		return err
	}
	length, count := numbers[0], numbers[1]
	corpus := newCorpus(length)
	signal := &arrivalSignal{arrived: make(chan struct{}, 1)}
	sender, receiver, err := startPair(signal, randomBytes(16, 0))
	if err != nil {
		return err
	}

	// SendReliable has no receipt, so a lost message would block us forever.
	deadline := time.After(time.Minute)
	send := func(count int) error {
		for range count {
			if err := sender.SendReliable(receiver, corpus.payload(length)); err != nil {
				return err
			}
			select {
			case <-signal.arrived:
			case <-deadline:
				return errors.New("the messages did not arrive within a minute")
			}
		}
		return nil
	}

	warmUp := (count + 9) / 10
	if err := send(warmUp); err != nil {
		return err
	}
	before := cpuMicros()
	if err := send(count); err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%.3f\n", (cpuMicros()-before)/float64(count))
	return err
}

func cpuMicros() float64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err)
	}
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e3
}
