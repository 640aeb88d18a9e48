import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { GroupDirectory } from "../../../src/host/group_directory.ts";

describe("GroupDirectory", () => {
  it("names, hides and reserves no group without a catalog", () => {
    const directory = new GroupDirectory();
    assertEquals(directory.selectorOf(7), "7");
    assertEquals(directory.isHidden(7), false);
    assertEquals(directory.isReserved(7), false);
    assertEquals(directory.listHosts(7), []);
  });

  it("tells numbers from names as soon as a catalog is expected", () => {
    const directory = new GroupDirectory();
    directory.expectCatalog();
    directory.setName(8, "7");
    assertEquals(directory.selectorOf(7), "number:7");
    assertEquals(directory.selectorOf(8), "7");
    directory.deleteName(8);
    assertEquals(directory.selectorOf(8), "number:8");
  });

  it("hides a group whose name refers to another group", () => {
    const directory = new GroupDirectory();
    directory.attach({
      findGroup: () => 9,
      describePending: () => undefined,
      isReserved: () => false,
      listHosts: () => [],
    });
    directory.setName(8, "acme");
    directory.setName(9, "acme");
    const hidden = [7, 8, 9].filter((group) => directory.isHidden(group));
    assertEquals(hidden, [8]);
  });
});
