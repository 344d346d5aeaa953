import express from "express";
import express4 from "express4";

/** Express 4 ignores a handler's promise, so its users wrap handlers as express-async-errors does. */
const catching = (handle) => (request, response, next) => {
  const result = handle(request, response, next);
  result?.catch?.(next);
  return result;
};

/** The name of each major version, its module, and what its asynchronous handlers pass through. */
export const EXPRESSES = [
  ["Express 4", express4, catching],
  ["Express 5", express, (handle) => handle],
];
