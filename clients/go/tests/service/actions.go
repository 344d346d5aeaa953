package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"time"

	"accede"
)

var (
	defined  = map[string]*accede.Defined[any, string]{}
	provider = &http.Client{Timeout: time.Minute}
)

func defineActions(actions *accede.Actions) {
	book := accede.Action[any, string]{
		Run: func(ctx context.Context, call *accede.Call, input any) (result string, err error) {
			if input == "balance" {
				return balance(ctx)
			}
			err = report("run", call, input, nil, &result)
			return result, err
		},
		Cancel: func(_ context.Context, call *accede.Call, input any, result *string) error {
			return report("cancel", call, input, result, new(string))
		},
	}
	pay := book
	pay.Confirm = func(_ context.Context, call *accede.Call, input any, result string) error {
		return report("confirm", call, input, &result, new(string))
	}
	hurry := pay
	hurry.Timeout = 200 * time.Millisecond
	for name, action := range map[string]accede.Action[any, string]{"book": book, "pay": pay, "hurry": hurry} {
		defined[name] = accede.Define(actions, name, action)
	}
}

func report(handler string, call *accede.Call, input any, result, answer *string) error {
	results := call.Results
	if results == nil {
		results = accede.Results{}
	}
	body, _ := json.Marshal(map[string]any{"handler": handler, "key": call.Key, "input": input, "result": result, "results": results})
	response, err := provider.Post(os.Getenv("PROVIDER_URL"), "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusOK:
		return json.NewDecoder(response.Body).Decode(answer)
	case http.StatusGone:
		return &accede.RefusedError{Reason: "the provider has refused"}
	}
	return errors.New(response.Status)
}

func (r *run) saga(ctx context.Context, plan []any) error {
	var steps []accede.Step
	for _, each := range plan {
		steps = append(steps, sagaStep(each.(map[string]any)))
	}
	results, err := accede.RunSaga(ctx, "scenario", steps)
	for i := 0; err == nil && i < len(steps); i++ {
		var result string
		err = r.note(&result, results.Decode(steps[i].Name(), &result))
	}
	return err
}

func sagaStep(fields map[string]any) accede.Step {
	label := fields["label"].(string)
	step := defined["book"].Step(label).Label(label).Attempts(uint32(fields["attempts"].(float64)))
	if after, ok := fields["after"].([]any); ok {
		var names []string
		for _, name := range after {
			names = append(names, name.(string))
		}
		step = step.After(names...)
	}
	if fields["forward"] == true {
		return step.RetryForward()
	}
	return step
}
