// Sending a command to an entity, from a form that is generated from the command's JSON Schema.

/** Deeper objects are entered as JSON, which also ends a recursive type. */
const MAX_FORM_DEPTH = 3;

/** Returns the `element` for entering a value of a schema, and a function to `read` that value. */
function schemaField(label, schema, definitions, { depth = 0, isOptional = false } = {}) {
  const inner = schema.$ref ? definitions[schema.$ref.split("/").at(-1)] : schema.allOf?.[0] ?? schema.anyOf?.[0];
  if (inner) return schemaField(label, inner, definitions, { depth, isOptional: isOptional || schema.anyOf != null });
  if (schema.properties && !isOptional && depth < MAX_FORM_DEPTH) {
    const fields = Object.entries(schema.properties)
      .map(([name, it]) => [name, schemaField(name, it, definitions, { depth: depth + 1 })]);
    return {
      element: h(depth ? "fieldset.stack" : "div.stack", null, depth > 0 && h("legend", null, label), fields.map(([, it]) => it.element)),
      read: () => Object.fromEntries(fields.map(([name, it]) => [name, it.read()])),
    };
  }
  const type = schema.type ?? (schema.oneOf?.[1]?.pattern && schema.oneOf[0].type);
  const choice = (options) => h("select", null, isOptional && h("option"), options.map((value) => h("option", { value }, value)));
  const parseJson = (text) => {
    try {
      return JSON.parse(text, exact);
    } catch {
      throw new RequestError(`The field ${label} is not valid JSON.`, 400);
    }
  };
  const [input, parse, hint] = schema.enum ? [choice(schema.enum), String]
    : type === "boolean" ? [choice(["false", "true"]), JSON.parse]
    : type === "integer" ? [h("input", { pattern: "\\s*-?\\d+\\s*", title: "A whole number" }), BigInt, "whole number"]
    : type === "number" ? [h("input", { type: "number", step: "any" }), Number, "number"]
    : type === "string" ? [h("input"), String, "text"]
    : [h("textarea", { rows: 3, placeholder: type === "array" ? "[]" : null }), parseJson, "JSON"];
  input.required = !isOptional && type !== "string";
  const hints = [hint, isOptional && "optional"].filter(Boolean).join(", ");
  return {
    element: h("label", null, h("span", null, label, hints && muted(` (${hints})`)), input),
    read: () => (isOptional && input.value === "" ? null : parse(input.value)),
  };
}

/** Returns a button that sends one of its kind's commands to an entity. */
function sendButton(entity) {
  const path = `/commands/${encodeURIComponent(entity.kind)}`;
  const { commands = {}, definitions } = read(path).value ?? {};
  const newName = () => crypto.getRandomValues(new BigUint64Array(1))[0].toString(16);
  let command, field, name;
  const fields = () => {
    const inputs = h("div");
    const choose = (chosen) => {
      [command, field, name] = [chosen, schemaField("value", commands[chosen], definitions), newName()];
      inputs.replaceChildren(field.element);
    };
    choose(Object.keys(commands)[0]);
    const options = Object.keys(commands).map((value) => h("option", { value }, value));
    return [h("label", null, "Command", h("select", { name: "command", onchange: (event) => choose(event.target.value) }, options)), inputs];
  };
  const run = async (reason) => {
    const targets = [{ tenant: entity.tenant, key: entity.key, fields: field.read() }];
    const { results: [{ outcome, rejected, reply, error }] } = await post(`${path}/${encodeURIComponent(command)}`, { reason, name, targets });
    // A retry keeps the name, so that the entity does not execute the command twice.
    if (["unavailable", "outcome-unknown"].includes(error?.code)) throw new RequestError(`${error.message}. It is safe to send this again.`, 503);
    name = newName();
    if (error || outcome === "missing") throw new RequestError(error?.message ?? "The entity does not exist.", 409);
    if (rejected) throw new RequestError(`The entity rejected the command${reply ? `: ${jsonText(reply.Err)}` : "."}`, 409);
    return `${command} was handled${reply == null ? "." : `, with the reply ${jsonText(reply)}`}`;
  };
  return Object.keys(commands).length > 0 && action({
    label: "Send", title: ["Send a command to ", entityName(entity)], permission: "send", fields, run,
    explanation: "The entity handles it like one from the application. It cannot be taken back.",
  });
}
