// Command otlp-names prints the names that Prometheus gives to OpenTelemetry metrics.
// Each argument has the form "name,type,unit".
package main

import (
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/prometheus/otlptranslator"
)

var types = map[string]otlptranslator.MetricType{
	"counter":   otlptranslator.MetricTypeMonotonicCounter,
	"gauge":     otlptranslator.MetricTypeGauge,
	"histogram": otlptranslator.MetricTypeHistogram,
}

func main() {
	namer := otlptranslator.NewMetricNamer("", otlptranslator.UnderscoreEscapingWithSuffixes)
	for _, argument := range os.Args[1:] {
		fields := strings.Split(argument, ",")
		metric := otlptranslator.Metric{Name: fields[0], Type: types[fields[1]], Unit: fields[2]}
		name, err := namer.Build(metric)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(name)
	}
}
